//! The expiry clock, used for the deadlines of sessions, wills and retained messages.
//!
//! Deadlines are shared between nodes and survive restarts, so they count from 1970. But the wall
//! clock can be stepped, and nothing may expire an hour early because of that (R16). The expiry
//! clock therefore runs monotonically and slews towards the wall clock by at most a tenth of the
//! elapsed time. Both clocks advance while the machine sleeps.
//!
//! The expiry clock continues across a restart of the node ([`KeptClock`]). After a reboot of the
//! machine it starts from the wall clock, because the length of the downtime is unknown.

mod checkpoint;

use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use spanmq_clock::Instant;

use self::checkpoint::{Mark, Moment};

/// Interval between two comparisons with the wall clock.
const SYNC_INTERVAL_MS: u64 = 1_000;
/// The clock is corrected by at most one millisecond per `SLEW` elapsed milliseconds.
const SLEW: u64 = 10;
/// Largest offset from the wall clock that is kept when a node starts. A larger offset means that
/// the saved time was wrong, and slewing it away would take weeks.
const OFFSET_MAX_MS: u64 = 86_400_000;

struct Clock {
    begun: Instant,
    /// The expiry clock's value at the instant `begun`, plus all corrections towards the wall
    /// clock.
    base_ms: AtomicU64,
    /// Milliseconds from the clock's start (`begun`) to its last comparison with the wall clock.
    synced_ms: AtomicU64,
}

static CLOCK: LazyLock<Clock> = LazyLock::new(|| Clock {
    begun: Instant::now(),
    base_ms: AtomicU64::new(spanmq_clock::wall_ms()),
    synced_ms: AtomicU64::new(0),
});

/// Milliseconds since 1970, without the jumps caused by setting the wall clock.
pub fn expiry_clock_ms() -> u64 {
    expiry_clock_ms_at(Instant::now())
}

/// Like `expiry_clock_ms`, for a caller that already has the current `Instant`.
pub(crate) fn expiry_clock_ms_at(now: Instant) -> u64 {
    #[cfg(feature = "mutants")]
    fail::fail_point!("mutant::expiry-by-wall-clock", |_| spanmq_clock::wall_ms());
    CLOCK.at(now)
}

/// Milliseconds that [`expiry_clock_ms`] is ahead of the wall clock; negative if it is behind.
#[must_use]
pub fn ahead_of_wall_ms() -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    signed(expiry_clock_ms()) - signed(spanmq_clock::wall_ms())
}

/// Saves the expiry clock to a file, so that it continues across restarts of this node.
#[derive(Debug)]
pub struct KeptClock {
    file: PathBuf,
    noted: Option<Mark>,
}

impl KeptClock {
    /// Restores the expiry clock from the checkpoint that the previous run saved in `file`. Must be
    /// called before the sessions of that run are loaded.
    pub fn resume(file: PathBuf) -> Self {
        let noted = checkpoint::read(&file);
        let found = noted.as_ref().and_then(|mark| mark.shown_at(&Moment::now()?));
        if let Some(found) = found {
            let set = spanmq_clock::wall_ms();
            let (seconds, ahead) = (set.abs_diff(found) / 1_000, set > found);
            if seconds * 1_000 > OFFSET_MAX_MS {
                tracing::warn!(
                    seconds,
                    ahead,
                    "the system clock changed by over a day since the last run and is used as is: \
                     sessions, wills and retained messages may end early"
                );
            } else {
                CLOCK.set(found);
                if seconds > 0 {
                    tracing::warn!(
                        seconds,
                        ahead,
                        "the system clock changed while the node was stopped; the expiry clock for \
                         sessions, wills and retained messages adjusts to it gradually"
                    );
                }
            }
        }
        Self { file, noted }
    }

    /// Saves the expiry clock's value to its file for the node's next run, unless the saved
    /// checkpoint still yields the right time. May block on disk.
    pub fn note(&mut self) {
        let Some(moment) = Moment::now() else { return };
        let now = expiry_clock_ms();
        let shown = self.noted.as_ref().and_then(|mark| mark.shown_at(&moment));
        if shown.is_some_and(|shown| shown.abs_diff(now) < SYNC_INTERVAL_MS) {
            return;
        }
        let mark = Mark::new(moment, now);
        match mark.write(&self.file) {
            Ok(()) => self.noted = Some(mark),
            // Only log the error, because the next call retries. A restart before then uses the
            // wall clock.
            Err(error) => tracing::debug!(%error, "cannot write the clock checkpoint"),
        }
    }
}

impl Clock {
    fn set(&self, now_ms: u64) {
        let passed = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.base_ms.store(now_ms.saturating_sub(passed), Ordering::Relaxed);
    }

    fn at(&self, now: Instant) -> u64 {
        let passed = u64::try_from((now - self.begun).as_millis()).unwrap_or(u64::MAX);
        let synced = self.synced_ms.load(Ordering::Relaxed);
        let due = passed >= synced.saturating_add(SYNC_INTERVAL_MS);
        let order = Ordering::Relaxed;
        // Only one thread reads the wall clock; the others use the current base without waiting.
        if due && self.synced_ms.compare_exchange(synced, passed, order, order).is_ok() {
            let wanted = spanmq_clock::wall_ms().saturating_sub(passed);
            let base = approach(self.base_ms.load(order), wanted, passed - synced);
            self.base_ms.store(base, order);
        }
        self.base_ms.load(order).saturating_add(passed)
    }
}

/// Returns `base` corrected towards `wanted`, by at most one millisecond per `SLEW` milliseconds of
/// `passed_ms`.
fn approach(base: u64, wanted: u64, passed_ms: u64) -> u64 {
    let most = passed_ms / SLEW;
    wanted.clamp(base.saturating_sub(most), base.saturating_add(most))
}

/// Wall-clock time, used for the expiry of logins. Unlike the expiry clock it follows corrections
/// of the system clock, because the issuer of a login sets an absolute time.
#[must_use]
pub fn unix_ms() -> u64 {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_clock_is_corrected_by_at_most_a_tenth_of_the_elapsed_time() {
        let hour = 3_600_000;
        assert_eq!(approach(10 * hour, 11 * hour, 1_000), 10 * hour + 100);
        assert_eq!(approach(10 * hour, 9 * hour, 1_000), 10 * hour - 100);
        assert_eq!(approach(10 * hour, 10 * hour + 3, 1_000), 10 * hour + 3);
    }

    #[test]
    fn expiry_clock_matches_an_unchanged_wall_clock() {
        let (before, now, after) =
            (spanmq_clock::wall_ms(), expiry_clock_ms(), spanmq_clock::wall_ms());
        assert!((before.saturating_sub(1_000)..=after + 1_000).contains(&now));
    }
}
