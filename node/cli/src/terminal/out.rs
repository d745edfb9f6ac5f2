//! What commands print, and how. Colours only on a terminal, and never with `NO_COLOR`.

use std::fmt::Display;
use std::io::{self, Write};
use std::os::fd::AsFd as _;

use anstyle::{AnsiColor, Style};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde_json::Value;

use crate::Exit;

/// `-o`: how an answer is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// For people.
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

/// For commands that go on until they are interrupted: ends the process, without a failure, when nobody
/// can read its standard output any more: the terminal is closed, or `| head` has seen enough. Else that
/// would be noticed only when there is something to print, which may be never.
pub(crate) fn end_when_unread() {
    std::thread::spawn(|| {
        let stdout = io::stdout();
        loop {
            let mut reader = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
            match poll(&mut reader, PollTimeout::NONE) {
                Err(Errno::EINTR) => {}
                Ok(_) => std::process::exit(Exit::Ok.code().into()),
                // The system cannot tell; the next line will.
                Err(_) => return,
            }
        }
    });
}

/// Prints to standard output. A reader that has gone (`| head`) is no failure.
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
        Format::Json | Format::Table => print(format!("{value:#}\n")),
    }
}

/// `error: …` to standard error; `place` comes first, as compilers do.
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
    // Nobody is left to tell when standard error is gone.
    let _ = writeln!(stderr, "{place}{style}{word}:{style:#} {what}");
}

/// Tells what went wrong and fails.
pub fn fail(what: impl Display) -> Exit {
    error(None, what);
    Exit::Failed
}

/// Characters that change the direction of the text behind them, break the line, or hide between others.
fn is_invisible(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

/// `text` with its control characters escaped.
pub(crate) fn printable(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c.is_control() || is_invisible(c) {
            true => safe.extend(c.escape_default()),
            false => safe.push(c),
        }
    }
    safe
}
