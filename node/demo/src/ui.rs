//! The demo's output: a full-screen UI with key input, or plain lines.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use ratatui::DefaultTerminal;
use ratatui::crossterm::terminal;

use crate::keys::send_keys;
use crate::ledger::Numbers;
use crate::model::{Event, Model, Phase};
use crate::screen;

/// Interval between two status lines in plain mode.
const LINE: Duration = Duration::from_secs(1);
const HEADER: &str =
    " time  published  acknowledged   crossed  under way  duplicates   p50 ms   p99 ms";

pub(crate) enum Ui {
    Screen(Box<DefaultTerminal>),
    Plain(Plain),
}

/// The state of plain mode: how many log lines were printed, and when the last status line was.
#[derive(Default)]
pub(crate) struct Plain {
    lines: usize,
    last: Option<Instant>,
}

impl Ui {
    /// Opens the full-screen UI, or plain mode if `plain` is set or there is no terminal.
    ///
    /// # Errors
    /// If the terminal is too small or cannot be initialised.
    pub(crate) fn open(plain: bool, sender: &Sender<Event>) -> anyhow::Result<Self> {
        if plain || !io::stdout().is_terminal() || !io::stdin().is_terminal() {
            return Ok(Self::Plain(Plain::default()));
        }
        let (width, height) = terminal::size()?;
        if let Some(why) = screen::too_small(width, height) {
            anyhow::bail!(why);
        }
        // This installs a panic hook that restores the terminal before the panic message is
        // printed.
        let ui = Self::Screen(Box::new(ratatui::try_init()?));
        let sender = sender.clone();
        let thread = std::thread::Builder::new().name("demo-keys".into());
        let listen = move || {
            let _ = send_keys(&sender);
            let _ = sender.send(Event::Signal);
        };
        thread.spawn(listen).context("cannot start a thread")?;
        Ok(ui)
    }

    /// Displays the current state of the demo, on the full screen or as plain lines.
    ///
    /// # Errors
    /// If the terminal or standard output has been closed.
    pub(crate) fn show(&mut self, model: &Model, now: Instant) -> io::Result<()> {
        match self {
            Self::Screen(terminal) => {
                terminal.draw(|frame| {
                    #[cfg(feature = "testing")]
                    fail::fail_point!("demo::draw");
                    screen::draw(frame, model, now);
                })?;
                Ok(())
            }
            Self::Plain(plain) => plain.show(model, now),
        }
    }
}

impl Drop for Ui {
    fn drop(&mut self) {
        if matches!(self, Self::Screen(_)) {
            // Ignore errors, because the terminal may have been closed.
            let _ = ratatui::try_restore();
        }
    }
}

impl Plain {
    fn show(&mut self, model: &Model, now: Instant) -> io::Result<()> {
        let mut out = io::stdout().lock();
        let new = (model.lines_written - self.lines).min(model.lines.len());
        for (_, text) in model.lines.iter().skip(model.lines.len() - new) {
            writeln!(out, "  {text}")?;
        }
        self.lines = model.lines_written;
        if matches!(model.phase, Phase::Starting(_))
            || self.last.is_some_and(|last| now.saturating_duration_since(last) < LINE)
        {
            return Ok(());
        }
        if self.last.is_none()
            && let Some(layout) = &model.layout
        {
            writeln!(out, "{layout}\n{HEADER}")?;
        }
        self.last = Some(now);
        writeln!(out, "{}", line(model, now))
    }
}

fn line(model: &Model, now: Instant) -> String {
    let Numbers { published, acknowledged, crossed, duplicated, waiting, .. } = model.numbers;
    let [half, most] = match model.percentiles() {
        Some(times) => times.map(|time| format!("{:.2}", time.as_secs_f64() * 1e3)),
        None => ["–", "–"].map(str::to_owned),
    };
    let seconds = now.saturating_duration_since(model.started).as_secs();
    format!(
        "{seconds:>4}s {published:>10} {acknowledged:>13} {crossed:>9} {waiting:>10} \
         {duplicated:>11} {half:>8} {most:>8}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::tests::running;

    #[test]
    fn status_line_columns_align_with_the_header() {
        let now = Instant::now();
        let mut model = running(now);
        let latencies = vec![Duration::from_micros(1_500)];
        let numbers =
            Numbers { published: 12, acknowledged: 11, crossed: 10, ..Numbers::default() };
        model.handle(now, Event::Counted(numbers, latencies));
        let line = line(&model, now);
        assert_eq!(line.chars().count(), HEADER.chars().count(), "\n{HEADER}\n{line}");
        assert!(line.contains(" 12 ") && line.ends_with("1.50     1.50"), "{line}");
    }
}
