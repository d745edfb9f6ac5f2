//! Runs a command in a real pseudo terminal, so that tests can press keys and read the screen.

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

/// The emulated screen, and all bytes that the command has written to it.
struct Captured {
    parser: Parser,
    bytes: Vec<u8>,
}

/// A command running in a pseudo terminal. Dropping it kills the command.
pub struct Terminal {
    /// The pseudo terminal, or `None` after `close`.
    pty: Option<Arc<Pty>>,
    child: Child,
    captured: Arc<Mutex<Captured>>,
    reading: JoinHandle<()>,
}

impl Terminal {
    /// Starts `program` in a terminal of this size.
    ///
    /// # Errors
    /// When no pseudo terminal can be opened, or the program cannot be started.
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
        let captured = Captured { parser: Parser::new(rows, columns, 1_000), bytes: Vec::new() };
        let (pty, captured) = (Arc::new(pty), Arc::new(Mutex::new(captured)));
        let (reader, writer) = (pty.clone(), captured.clone());
        let reading = std::thread::spawn(move || {
            let mut bytes = [0; 4_096];
            // When the command exits, the read fails with EIO.
            while let Ok(count @ 1..) = (&*reader).read(&mut bytes) {
                let Ok(mut captured) = writer.lock() else { return };
                captured.parser.process(&bytes[..count]);
                captured.bytes.extend_from_slice(&bytes[..count]);
                if Arc::strong_count(&reader) == 1 {
                    return;
                }
            }
        });
        Ok(Self { pty: Some(pty), child, captured, reading })
    }

    /// Simulates a hang-up. The terminal closes the next time the command writes to it.
    pub fn close(&mut self) {
        self.pty = None;
    }

    fn pty(&self) -> anyhow::Result<&Pty> {
        self.pty.as_deref().context("the terminal is closed")
    }

    /// A copy of the emulated screen.
    ///
    /// # Panics
    /// When the thread that reads the command's output has panicked.
    #[must_use]
    pub fn screen(&self) -> Screen {
        self.captured.lock().expect("the reader does not panic").parser.screen().clone()
    }

    /// The characters on the screen.
    #[must_use]
    pub fn text(&self) -> String {
        self.screen().contents()
    }

    /// Everything that the command has written to the terminal.
    ///
    /// # Panics
    /// As [`Terminal::screen`].
    #[must_use]
    pub fn transcript(&self) -> String {
        let captured = self.captured.lock().expect("the reader does not panic");
        String::from_utf8_lossy(&captured.bytes).into_owned()
    }

    /// Waits until `text` appears on the screen.
    ///
    /// # Errors
    /// On timeout. The error includes the screen contents.
    pub fn wait_for(&self, text: &str, limit: Duration) -> anyhow::Result<()> {
        self.wait_until(text, limit, |screen| screen.contains(text))
    }

    /// Waits until `matches` accepts the screen contents. `what` describes the condition in the
    /// error.
    ///
    /// # Errors
    /// As [`Terminal::wait_for`].
    pub fn wait_until(
        &self,
        what: &str,
        limit: Duration,
        matches: impl Fn(&str) -> bool,
    ) -> anyhow::Result<()> {
        eventually(limit, || {
            let screen = self.text();
            anyhow::ensure!(matches(&screen), "waiting for {what:?}:\n{screen}");
            Ok(())
        })
    }

    /// Types `keys` into the terminal.
    ///
    /// # Errors
    /// When the terminal is closed.
    pub fn press(&self, keys: &str) -> anyhow::Result<()> {
        self.pty()?.write_all(keys.as_bytes())?;
        Ok(())
    }

    /// Sends `signal` to the command.
    ///
    /// # Errors
    /// When the command has ended.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill(Pid::from_raw(i32::try_from(self.child.id())?), signal)?)
    }

    /// Changes the size of the terminal.
    ///
    /// # Errors
    /// When a dimension is 0, or the terminal cannot be resized.
    pub fn resize(&self, columns: u16, rows: u16) -> anyhow::Result<()> {
        let size = (NonZeroU16::new(rows), NonZeroU16::new(columns));
        let (rows_now, columns_now) = (size.0.context("no rows")?, size.1.context("no columns")?);
        if let Ok(mut captured) = self.captured.lock() {
            captured.parser.set_size(rows_now, columns_now);
        }
        Ok(self.pty()?.resize(Size::new(rows, columns))?)
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the command exits by itself and all of its output is on the screen.
    ///
    /// # Errors
    /// When the command is still running after `limit`. The error includes the screen contents.
    pub fn wait_exit(&mut self, limit: Duration) -> anyhow::Result<ExitStatus> {
        let captured = self.captured.clone();
        eventually(limit, || {
            let text = || captured.lock().map(|captured| captured.parser.screen().contents());
            let status =
                self.child.try_wait()?.with_context(|| format!("still running:\n{:?}", text()))?;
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
