//! Output of commands. Colours are used only on a terminal, and never with `NO_COLOR`.

use std::fmt::Display;
use std::io::{self, Write};
use std::os::fd::AsFd as _;

use anstyle::{AnsiColor, Style};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde_json::Value;

use super::escape;
use crate::Exit;

/// The output format selected with `-o`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text.
    Table,
    /// One JSON document.
    Json,
    /// One YAML document.
    Yaml,
}

const RED: Style = AnsiColor::Red.on_default().bold();
const YELLOW: Style = AnsiColor::Yellow.on_default().bold();
const CYAN: Style = AnsiColor::Cyan.on_default();
const BOLD: Style = Style::new().bold();

/// Exits the process with code 0 as soon as standard output has no reader, such as when the
/// terminal closes or `| head` exits. Without this, a long-running command would notice only at its
/// next write, which may never happen.
pub(crate) fn exit_when_stdout_closes() {
    std::thread::spawn(|| {
        let stdout = io::stdout();
        loop {
            let mut reader = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
            match poll(&mut reader, PollTimeout::NONE) {
                Err(Errno::EINTR) => {}
                Ok(_) => std::process::exit(Exit::Ok.code().into()),
                // Polling failed, so leave it to the next write to detect a closed output.
                Err(_) => return,
            }
        }
    });
}

/// Prints to standard output. A broken pipe (`| head`) does not count as a failure.
pub(crate) fn print(text: impl Display) -> Exit {
    match write!(anstream::stdout().lock(), "{text}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Exit::Failed,
        _ => Exit::Ok,
    }
}

/// Prints a document as JSON or YAML.
pub(crate) fn document(value: &Value, format: Format) -> Exit {
    match format {
        Format::Yaml => print(super::yaml::render(value)),
        Format::Json | Format::Table => print(escape::json(&format!("{value:#}\n"))),
    }
}

/// One of a series of documents: a line of JSON, or a YAML document with its separator.
pub(crate) fn record(value: &Value, format: Format) -> String {
    match format {
        Format::Yaml => format!("---\n{}", super::yaml::render(value)),
        Format::Json | Format::Table => escape::json(&format!("{value}\n")),
    }
}

/// Prints `error: …` to standard error, preceded by the location `place` as in compiler messages.
pub(crate) fn error(place: Option<&str>, what: impl Display) {
    line("error", RED, place, what);
}

pub(crate) fn warning(place: Option<&str>, what: impl Display) {
    line("warning", YELLOW, place, what);
}

pub(crate) fn notice(what: impl Display) {
    line("note", CYAN, None, what);
}

fn line(word: &str, style: Style, place: Option<&str>, what: impl Display) {
    let mut stderr = anstream::stderr().lock();
    let place = place.map(|place| format!("{BOLD}{place}:{BOLD:#} ")).unwrap_or_default();
    // A failed write to standard error cannot be reported anywhere.
    let _ = writeln!(stderr, "{place}{style}{word}:{style:#} {what}");
}

/// Prints an error and returns `Exit::Failed`.
pub fn fail(what: impl Display) -> Exit {
    error(None, what);
    Exit::Failed
}

/// `text` with its control characters escaped.
pub(crate) fn printable(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match escape::is_unprintable(c) {
            true => safe.extend(c.escape_default()),
            false => safe.push(c),
        }
    }
    safe
}
