//! What a long command is doing, on standard error: one line that is written anew on a terminal, and a
//! line now and then where there is none, such as in the log of a script.

use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

/// Commands that are done by then say nothing.
const QUIET: Duration = Duration::from_secs(1);
const TERMINAL_PERIOD: Duration = Duration::from_millis(200);
const LOG_PERIOD: Duration = Duration::from_secs(5);

/// The line of one command; it is wiped when this is dropped.
pub(crate) struct Progress {
    terminal: bool,
    next: Instant,
    shown: bool,
}

impl Progress {
    pub(crate) fn new() -> Self {
        let terminal = io::stderr().is_terminal();
        Self { terminal, next: Instant::now() + QUIET, shown: false }
    }

    /// Tells how far it is; the text is made only when it is shown.
    pub(crate) fn tell<T: Display>(&mut self, text: impl FnOnce() -> T) {
        let now = Instant::now();
        if now < self.next {
            return;
        }
        self.next = now + if self.terminal { TERMINAL_PERIOD } else { LOG_PERIOD };
        self.shown = true;
        let mut stderr = io::stderr().lock();
        // Nobody is left to tell when standard error is gone.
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
