//! Progress of a long command, on standard error. On a terminal, one line is updated in place.
//! Otherwise, such as in a script's log, a new line is printed periodically.

use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

/// Delay before the first progress line, so that fast commands print none.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
const TERMINAL_PERIOD: Duration = Duration::from_millis(200);
const LOG_PERIOD: Duration = Duration::from_secs(5);

/// The progress line of one command. Dropping it clears the line.
pub(crate) struct Progress {
    terminal: bool,
    next: Instant,
    shown: bool,
}

impl Progress {
    pub(crate) fn new() -> Self {
        let terminal = io::stderr().is_terminal();
        Self { terminal, next: Instant::now() + INITIAL_DELAY, shown: false }
    }

    /// Updates the progress line if an update is due. `text` is called only then.
    pub(crate) fn update<T: Display>(&mut self, text: impl FnOnce() -> T) {
        let now = Instant::now();
        if now < self.next {
            return;
        }
        self.next = now + if self.terminal { TERMINAL_PERIOD } else { LOG_PERIOD };
        self.shown = true;
        let mut stderr = io::stderr().lock();
        // Ignore a failed write to standard error, because it cannot be reported anywhere.
        let _ = match self.terminal {
            true => write!(stderr, "\r\x1b[2K{}", text()).and_then(|()| stderr.flush()),
            false => writeln!(stderr, "{}", text()),
        };
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.terminal && self.shown {
            let _ = write!(io::stderr(), "\r\x1b[2K");
        }
    }
}
