//! A command in a real pseudo terminal: keys go in, a screen of characters comes out.

use std::io::{Read as _, Write as _};
use std::num::NonZeroU16;
use std::path::Path;
use std::process::{Child, ExitStatus};
use std::sync::Arc;
use std::sync::Mutex;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pty_process::Size;
use pty_process::blocking::{Command, Pty, open};
use vt100::{Parser, Screen};

use super::eventually;

/// What the terminal shows, and everything that it was sent.
struct Seen {
    parser: Parser,
    bytes: Vec<u8>,
}

/// Dropping it kills the command.
pub struct Terminal {
    /// None: it is closed.
    pty: Option<Arc<Pty>>,
    child: Child,
    seen: Arc<Mutex<Seen>>,
    reading: JoinHandle<()>,
}

impl Terminal {
    /// Starts `program` in a terminal of this size.
    ///
    /// # Errors
    /// When there is no pseudo terminal, or no such program.
    pub fn start(
        program: &Path,
        arguments: &[&str],
        environment: super::Env<'_>,
        (columns, rows): (u16, u16),
    ) -> anyhow::Result<Self> {
        let (pty, inner) = open()?;
        pty.resize(Size::new(rows, columns))?;
        let command = Command::new(program).args(arguments).env("TERM", "xterm-256color");
        let child = command.envs(environment.iter().copied()).spawn(inner)?;
        let (rows, columns) = (NonZeroU16::new(rows), NonZeroU16::new(columns));
        let (rows, columns) = (rows.context("no rows")?, columns.context("no columns")?);
        let seen = Seen { parser: Parser::new(rows, columns, 1_000), bytes: Vec::new() };
        let (pty, seen) = (Arc::new(pty), Arc::new(Mutex::new(seen)));
        let (reader, writer) = (pty.clone(), seen.clone());
        let reading = std::thread::spawn(move || {
            let mut bytes = [0; 4_096];
            // The end of the command is an error here (EIO).
            while let Ok(count @ 1..) = (&*reader).read(&mut bytes) {
                let Ok(mut seen) = writer.lock() else { return };
                seen.parser.process(&bytes[..count]);
                seen.bytes.extend_from_slice(&bytes[..count]);
                if Arc::strong_count(&reader) == 1 {
                    return;
                }
            }
        });
        Ok(Self { pty: Some(pty), child, seen, reading })
    }

    /// Closes the terminal, as soon as the command writes to it: whoever sat there has gone.
    pub fn close(&mut self) {
        self.pty = None;
    }

    fn pty(&self) -> anyhow::Result<&Pty> {
        self.pty.as_deref().context("the terminal is closed")
    }

    /// # Panics
    /// When the thread that reads has panicked.
    #[must_use]
    pub fn screen(&self) -> Screen {
        self.seen.lock().expect("the reader does not panic").parser.screen().clone()
    }

    /// The characters on the screen.
    #[must_use]
    pub fn text(&self) -> String {
        self.screen().contents()
    }

    /// Everything that was sent to the terminal.
    ///
    /// # Panics
    /// As [`Terminal::screen`].
    #[must_use]
    pub fn transcript(&self) -> String {
        let seen = self.seen.lock().expect("the reader does not panic");
        String::from_utf8_lossy(&seen.bytes).into_owned()
    }

    /// Waits until `text` stands on the screen.
    ///
    /// # Errors
    /// When it does not come, with what the screen shows instead.
    pub fn wait_for(&self, text: &str, limit: Duration) -> anyhow::Result<()> {
        self.wait_until(text, limit, |screen| screen.contains(text))
    }

    /// Waits until the screen is as `is_so` wants it.
    ///
    /// # Errors
    /// As [`Terminal::wait_for`].
    pub fn wait_until(
        &self,
        what: &str,
        limit: Duration,
        is_so: impl Fn(&str) -> bool,
    ) -> anyhow::Result<()> {
        eventually(limit, || {
            let screen = self.text();
            anyhow::ensure!(is_so(&screen), "waiting for {what:?}:\n{screen}");
            Ok(())
        })
    }

    /// # Errors
    /// When the terminal is gone.
    pub fn press(&self, keys: &str) -> anyhow::Result<()> {
        self.pty()?.write_all(keys.as_bytes())?;
        Ok(())
    }

    /// # Errors
    /// When the command has ended.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill(Pid::from_raw(i32::try_from(self.child.id())?), signal)?)
    }

    /// # Errors
    /// When the system refuses.
    pub fn resize(&self, columns: u16, rows: u16) -> anyhow::Result<()> {
        let size = (NonZeroU16::new(rows), NonZeroU16::new(columns));
        let (rows_now, columns_now) = (size.0.context("no rows")?, size.1.context("no columns")?);
        if let Ok(mut seen) = self.seen.lock() {
            seen.parser.set_size(rows_now, columns_now);
        }
        Ok(self.pty()?.resize(Size::new(rows, columns))?)
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the command has ended by itself, and the screen shows all that it wrote.
    ///
    /// # Errors
    /// When it still runs after `limit`, with what it shows.
    pub fn wait_exit(&mut self, limit: Duration) -> anyhow::Result<ExitStatus> {
        let seen = self.seen.clone();
        eventually(limit, || {
            let text = || seen.lock().map(|seen| seen.parser.screen().contents());
            let status =
                self.child.try_wait()?.with_context(|| format!("it still runs:\n{:?}", text()))?;
            anyhow::ensure!(self.reading.is_finished(), "another process holds the terminal open");
            Ok(status)
        })
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
