//! `spanmq man`, which writes the man pages.

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::{Command, CommandFactory as _};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::terminal::out;
use crate::{Cli, Exit, examples};

/// Writes a man page for each command.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq man ~/.local/share/man/man1")]
pub(crate) struct ManArgs {
    /// Folder for the pages; created if it is missing
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

pub(crate) fn run_man(args: &ManArgs) -> Exit {
    let mut command = examples::complete(Cli::command()).disable_help_subcommand(true);
    command.build();
    match fs::create_dir_all(&args.dir).and_then(|()| write(&command, &args.dir)) {
        Ok(()) => Exit::Ok,
        Err(error) => out::fail(format!(
            "cannot write man pages to {}: {error}; name a writable folder",
            args.dir.display()
        )),
    }
}

fn write(command: &Command, dir: &Path) -> io::Result<()> {
    let man = Man::new(command.clone().after_help(None::<&str>))
        .source(concat!("SpanMQ ", env!("CARGO_PKG_VERSION")));
    let mut page = Vec::new();
    man.render(&mut page)?;
    // Render the examples verbatim here, because clap_mangen would reflow them as prose.
    let mut examples = Roff::new();
    examples.control("SH", ["EXAMPLES"]).control("nf", []);
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    for line in text.lines().filter(|line| *line != "Examples:") {
        examples.text([roman(line)]);
    }
    examples.control("fi", []).to_writer(&mut page)?;
    fs::write(dir.join(man.get_filename()), page)?;
    command.get_subcommands().filter(|sub| !sub.is_hide_set()).try_for_each(|sub| write(sub, dir))
}
