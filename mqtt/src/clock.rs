//! The time by which sessions, wills and retained messages end.
//!
//! These ends are told among nodes and kept over restarts, so they count from 1970. But a wall clock
//! may be set, and nothing may end an hour early because of that (R16): this clock goes on as
//! it went, and approaches a wall clock that was set by a tenth of the time that passes, at most.
//! While the machine sleeps, both go on. A restart of the node changes nothing about that ([`KeptClock`]); one of the machine does, as nothing
//! tells then how long it took.

mod mark;

use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use spanmq_clock::Instant;

use self::mark::{Mark, Moment};

/// Between two looks at the wall clock.
const LOOK_MS: u64 = 1_000;
/// One millisecond in so many is made up for.
const SLEW: u64 = 10;
/// A clock that is further off when a node starts was never right, and would be approached for weeks.
const OFFSET_MAX_MS: u64 = 86_400_000;

struct Clock {
    begun: Instant,
    /// What it showed when it began, as we see it now.
    base_ms: AtomicU64,
    /// Time since the beginning at the last look.
    looked_ms: AtomicU64,
}

static CLOCK: LazyLock<Clock> = LazyLock::new(|| Clock {
    begun: Instant::now(),
    base_ms: AtomicU64::new(spanmq_clock::wall_ms()),
    looked_ms: AtomicU64::new(0),
});

/// It shows what it would without the restart of the node.
static RESUMED: AtomicBool = AtomicBool::new(false);

/// Whether times that an earlier run of this node has noted can be compared with [`expiry_clock_ms`].
pub(crate) fn was_resumed() -> bool {
    RESUMED.load(Ordering::Relaxed)
}

/// Milliseconds since 1970, whatever somebody does to the wall clock.
pub fn expiry_clock_ms() -> u64 {
    expiry_clock_ms_at(Instant::now())
}

/// The same for a caller that has just read the time.
pub(crate) fn expiry_clock_ms_at(now: Instant) -> u64 {
    #[cfg(feature = "mutants")]
    fail::fail_point!("mutant::expiry-by-wall-clock", |_| spanmq_clock::wall_ms());
    CLOCK.at(now)
}

/// Milliseconds that [`expiry_clock_ms`] is ahead of the wall clock as it is set; negative behind.
#[must_use]
pub fn ahead_of_wall_ms() -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    signed(expiry_clock_ms()) - signed(spanmq_clock::wall_ms())
}

/// The clock over restarts of this node.
#[derive(Debug)]
pub struct KeptClock {
    file: PathBuf,
    noted: Option<Mark>,
}

impl KeptClock {
    /// Goes on where the last run of this node left the clock, by its mark in `file`. To be called
    /// before sessions of that run are read.
    pub fn resume(file: PathBuf) -> Self {
        let noted = mark::read(&file);
        let found = noted.as_ref().and_then(|mark| mark.shown_at(&Moment::now()?));
        if let Some(found) = found {
            let set = spanmq_clock::wall_ms();
            let (seconds, ahead) = (set.abs_diff(found) / 1_000, set > found);
            if seconds * 1_000 > OFFSET_MAX_MS {
                tracing::warn!(
                    seconds,
                    ahead,
                    "the clock was set so far while the node was stopped that it counts at once: \
                     sessions, wills and retained messages may end early"
                );
            } else {
                CLOCK.set(found);
                RESUMED.store(true, Ordering::Relaxed);
                if seconds > 0 {
                    tracing::warn!(
                        seconds,
                        ahead,
                        "the clock was set while the node was stopped; the time by which sessions, \
                         wills and retained messages end approaches it slowly"
                    );
                }
            }
        }
        Self { file, noted }
    }

    /// Leaves a mark for the next run, if the last one is not true any more. May wait for the disk.
    pub fn note(&mut self) {
        let Some(moment) = Moment::now() else { return };
        let now = expiry_clock_ms();
        let shown = self.noted.as_ref().and_then(|mark| mark.shown_at(&moment));
        if shown.is_some_and(|shown| shown.abs_diff(now) < LOOK_MS) {
            return;
        }
        let mark = Mark::new(moment, now);
        match mark.write(&self.file) {
            Ok(()) => self.noted = Some(mark),
            // It is tried again; until then a restart takes the wall clock.
            Err(error) => tracing::debug!(%error, "the mark of the clock could not be written"),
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
        let looked = self.looked_ms.load(Ordering::Relaxed);
        let due = passed >= looked.saturating_add(LOOK_MS);
        let order = Ordering::Relaxed;
        // One thread looks; the others go on.
        if due && self.looked_ms.compare_exchange(looked, passed, order, order).is_ok() {
            let wanted = spanmq_clock::wall_ms().saturating_sub(passed);
            let base = approach(self.base_ms.load(order), wanted, passed - looked);
            self.base_ms.store(base, order);
        }
        self.base_ms.load(order).saturating_add(passed)
    }
}

/// From `base` to `wanted`, as far as the time that has passed allows.
fn approach(base: u64, wanted: u64, passed_ms: u64) -> u64 {
    let most = passed_ms / SLEW;
    wanted.clamp(base.saturating_sub(most), base.saturating_add(most))
}

/// The time that logins expire by. Unlike the clock of sessions it follows corrections of the system
/// clock, because the issuer sets an absolute time.
#[must_use]
pub fn unix_ms() -> u64 {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_set_is_approached_by_a_tenth_of_the_time() {
        let hour = 3_600_000;
        assert_eq!(approach(10 * hour, 11 * hour, 1_000), 10 * hour + 100);
        assert_eq!(approach(10 * hour, 9 * hour, 1_000), 10 * hour - 100);
        assert_eq!(approach(10 * hour, 10 * hour + 3, 1_000), 10 * hour + 3);
    }

    #[test]
    fn left_alone_it_is_the_wall_clock() {
        let (before, now, after) =
            (spanmq_clock::wall_ms(), expiry_clock_ms(), spanmq_clock::wall_ms());
        assert!((before.saturating_sub(1_000)..=after + 1_000).contains(&now));
    }
}
