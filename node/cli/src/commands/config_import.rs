//! `spanmq config import FILE`: turns the files of mosquitto or EMQX into a configuration directory.
//!
//! What cannot be converted is listed in a report. Where leaving it out would open access, the
//! listener is disabled or the rules deny everything, until the operator decides.

mod ciphers;
mod draft;
mod emqx;
mod emqx4;
mod emqx_sinks;
mod export;
mod mnesia;
mod mosquitto;
mod mosquitto_acl;
mod mosquitto_options;
mod mosquitto_plugins;
mod prune;
mod rule_sets;
mod variables;

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use spanmq_config::{ConfigErrors, Inputs};

use super::start::report;
use crate::terminal::out;
use crate::{CheckConfig, Exit};
use draft::{CONFIG, Draft, Level, REPORT};

/// Converts the configuration, users and access rules of mosquitto or EMQX.
///
/// Writes a directory with spanmq.conf and the files it needs. Settings that have no equivalent are
/// listed in the output and in report.md. Exits with 1 if a node would not start with the result.
/// For EMQX, run it with the same EMQX_… variables as the broker.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq config import /etc/mosquitto/mosquitto.conf --keep-paths
  spanmq config import /etc/emqx/emqx.conf --export emqx-export.tar.gz --into new")]
pub(crate) struct ImportArgs {
    /// mosquitto.conf, or emqx.conf of EMQX 4, 5 or 6
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Output of `emqx ctl data export`: built-in users and rules, and settings made in the
    /// dashboard
    #[arg(long, value_name = "FILE")]
    export: Option<PathBuf>,
    /// Directory to write; must be new or empty
    #[arg(long, value_name = "DIR", default_value = "spanmq-import")]
    into: PathBuf,
    /// Refer to the original certificates, keys, revocation lists and other unconverted files
    /// instead of copying them, so that renewals and revocations reach the node
    #[arg(long)]
    keep_paths: bool,
    /// Format of FILE; detected from its content by default
    #[arg(long, value_enum)]
    from: Option<Broker>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Broker {
    Mosquitto,
    Emqx,
    Emqx4,
}

pub(crate) fn import(args: &ImportArgs, check: CheckConfig) -> Exit {
    let file = args.into.join(CONFIG);
    match convert(args).and_then(|draft| write(draft, &args.into, check)) {
        Ok(None) => out::print(format!("{}: ok\n", file.display())),
        Ok(Some(errors)) => {
            report(&errors);
            out::fail(format!("fix this, then run `spanmq config check {}`", file.display()))
        }
        Err(error) => out::fail(format!("{error:#}")),
    }
}

fn read(path: &Path) -> anyhow::Result<String> {
    spanmq_text::read(path).with_context(|| format!("cannot read {}", path.display()))
}

/// The numbered lines that are neither empty nor comments.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// The first word of a line, and the rest.
fn first_word(line: &str) -> (&str, &str) {
    line.split_once(char::is_whitespace).map_or((line, ""), |(word, rest)| (word, rest.trim()))
}

/// Finds a file referenced by a configuration in `folder`. The folder may be a copy from another
/// machine or a container, so suffixes of the path are also tried relative to it.
fn locate(folder: &Path, path: &str) -> Option<PathBuf> {
    let path = path.replace('\\', "/");
    let tails =
        path.match_indices('/').map(|(at, _)| &path[at + 1..]).filter(|tail| !tail.is_empty());
    let direct = [folder.join(&path), folder.join("..").join(&path)];
    direct.into_iter().chain(tails.map(|tail| folder.join(tail))).find(|path| path.exists())
}

fn detect(file: &Path, text: &str) -> Broker {
    let is_option = |line| {
        let (key, value) = first_word(line);
        key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && !value.is_empty()
            && !value.starts_with(['=', '{', ':', '"', '['])
    };
    let is_flat =
        |line: &str| ["listener.", "zone.", "acl_nomatch"].iter().any(|key| line.starts_with(key));
    match lines(text).next() {
        Some((_, line)) if is_option(line) => Broker::Mosquitto,
        None if file.ends_with("mosquitto.conf") => Broker::Mosquitto,
        _ if lines(text).any(|(_, line)| is_flat(line)) => Broker::Emqx4,
        _ => Broker::Emqx,
    }
}

fn convert(args: &ImportArgs) -> anyhow::Result<Draft> {
    let (file, name) = (args.file.as_path(), args.file.display());
    ensure!(
        file.extension().is_none_or(|end| end != "gz"),
        "{name} is an export; run `spanmq config import emqx.conf --export {name}`"
    );
    let (text, folder) = (read(file)?, file.parent().unwrap_or(Path::new("")));
    match args.from.unwrap_or_else(|| detect(file, &text)) {
        Broker::Mosquitto => {
            ensure!(args.export.is_none(), "--export is for EMQX, and {name} is a mosquitto file");
            mosquitto::convert(file, folder, args.keep_paths)
        }
        Broker::Emqx => emqx::convert(file, folder, args.export.as_deref(), args.keep_paths),
        Broker::Emqx4 => emqx4::convert(&text, folder, args.export.as_deref(), args.keep_paths),
    }
}

/// Writes the files and prints the report. Returns the errors that would keep a node from starting.
fn write(
    mut draft: Draft,
    into: &Path,
    check: CheckConfig,
) -> anyhow::Result<Option<ConfigErrors>> {
    let name = into.display();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(into)
        .with_context(|| format!("cannot create {name}"))?;
    ensure!(
        into.read_dir()?.next().is_none(),
        "{name} is not empty; choose another directory with --into"
    );
    let mut written = String::new();
    for (name, content) in draft.take_files() {
        written += &write_file(&into.join(name), &content)?;
    }
    let errors = check(&Inputs { file: Some(into.join(CONFIG)), ..Inputs::default() }).err();
    for error in errors.iter().flat_map(|found| &found.errors) {
        draft.note(Level::Action, &error.origin, &error.problem.to_string());
    }
    let report = draft.report();
    written += &write_file(&into.join(REPORT), format!("# Import report\n\n{report}").as_bytes())?;
    out::print(report + &written);
    Ok(errors)
}

/// Writes a file with mode 0600, because it may hold secrets. Returns the line to print.
fn write_file(path: &Path, content: &[u8]) -> anyhow::Result<String> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(content))
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(format!("wrote {}\n", path.display()))
}
