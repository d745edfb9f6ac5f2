//! Keeps the expiry clock across restarts of the node (R17, decision 68).
//!
//! After a reboot of the machine, that clock starts from the wall clock, because the length of the
//! downtime is unknown. Its steps are kept in both cases.

mod checkpoint;

use std::path::PathBuf;

pub use spanmq_clock::expiry_clock_ms;
pub(crate) use spanmq_clock::expiry_clock_ms_at;

use self::checkpoint::{Mark, Moment};

/// The checkpoint is rewritten when it is off by this much.
const DRIFT_MAX_MS: u64 = 1_000;
/// A saved clock that is further ahead of the wall clock than this was wrong, and slewing back would
/// take weeks.
const AHEAD_MAX_MS: u64 = 86_400_000;

/// Milliseconds that [`expiry_clock_ms`] is ahead of the wall clock; negative if it is behind.
#[must_use]
pub fn ahead_of_wall_ms() -> i64 {
    expiry_clock_ms().cast_signed() - spanmq_clock::wall_ms().cast_signed()
}

/// Saves the expiry clock to a file, so that it continues across restarts of this node.
#[derive(Debug)]
pub struct KeptClock {
    file: PathBuf,
    noted: Option<Mark>,
}

impl KeptClock {
    /// Restores the expiry clock from the checkpoint that the previous run saved in `file`. Must be
    /// called before the node follows the cluster clock or loads the sessions of that run.
    pub fn resume(file: PathBuf) -> Self {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::expiry-by-wall-clock", |_| Self {
            file: file.clone(),
            noted: None
        });
        let noted = checkpoint::read(&file);
        let mut found = noted.as_ref().and_then(|mark| mark.shown_at(&Moment::now()?));
        let wall_ms = spanmq_clock::wall_ms();
        if let Some(saved_ms) = found.take_if(|it| it.saturating_sub(wall_ms) > AHEAD_MAX_MS) {
            tracing::warn!(
                seconds = (saved_ms - wall_ms) / 1_000,
                "the system clock went back by over a day since the last run and is used as is: \
                 sessions, wills and retained messages may end late"
            );
        }
        spanmq_clock::resume(found, noted.as_ref().map(|it| it.steps.clone()).unwrap_or_default());
        Self { file, noted }
    }

    /// Saves the expiry clock's value to its file for the node's next run, unless the saved
    /// checkpoint still yields the right time. May block on disk.
    pub fn note(&mut self) {
        let Some(moment) = Moment::now() else { return };
        let (now, steps) = (expiry_clock_ms(), spanmq_clock::steps());
        let noted = self.noted.as_ref().filter(|mark| mark.steps == steps);
        let shown = noted.and_then(|mark| mark.shown_at(&moment));
        if shown.is_some_and(|shown| shown.abs_diff(now) < DRIFT_MAX_MS) {
            return;
        }
        let mark = Mark::new(moment, now, steps);
        match mark.write(&self.file) {
            Ok(()) => self.noted = Some(mark),
            // Only log the error, because the next call retries. A restart before then uses the
            // wall clock.
            Err(error) => tracing::debug!(%error, "cannot write the clock checkpoint"),
        }
    }
}

/// Wall-clock time, used for the expiry of logins. Unlike the expiry clock it follows this machine's
/// clock in both directions, because the issuer of a login sets an absolute time.
#[must_use]
pub fn unix_ms() -> u64 {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The present time as it must be compared with a deadline that began at `start_ms`: without the
/// clock's steps since then.
pub(crate) fn since_start_ms(now_ms: u64, start_ms: Option<u64>) -> u64 {
    now_ms.saturating_sub(start_ms.map_or(0, spanmq_clock::shift_ms))
}
