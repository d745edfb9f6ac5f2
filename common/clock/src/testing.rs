//! Lets tests suspend the machine, and lets a simulation give each of its nodes its own clocks.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use crate::expiry::Clock;

type Current = fn() -> Option<&'static NodeClocks>;

static SLEPT: AtomicI64 = AtomicI64::new(0);
static CURRENT: OnceLock<Current> = OnceLock::new();

/// The clocks of one run of a simulated node.
pub struct NodeClocks {
    pub(crate) expiry: Clock,
    /// How far its wall clock is ahead of the true time.
    pub wall_error_ms: AtomicI64,
}

impl Default for NodeClocks {
    fn default() -> Self {
        Self { expiry: Clock::new(), wall_error_ms: AtomicI64::new(0) }
    }
}

/// Takes the clocks of the calling node from `current`. The monotonic clock then reads
/// [`std::time::SystemTime`], which a simulation can replace; usually it is read without the C library.
///
/// # Panics
/// On a second call.
pub fn simulate(current: Current) {
    assert!(CURRENT.set(current).is_ok(), "a process has one simulation");
}

pub(crate) fn simulated() -> Option<&'static NodeClocks> {
    CURRENT.get()?()
}

pub(crate) fn wall_error_ms() -> i64 {
    simulated().map_or(0, |it| it.wall_error_ms.load(Ordering::Relaxed))
}

pub(crate) fn simulated_nanos() -> Option<i64> {
    let since = CURRENT.get().map(|_| UNIX_EPOCH.elapsed())?;
    Some(i64::try_from(since.ok()?.as_nanos()).ok()? + slept_nanos())
}

/// Simulates a machine suspend in this process: this crate's monotonic and wall clocks advance by
/// `duration`, while all other clocks and timers do not.
pub fn sleep(duration: Duration) {
    let nanos = i64::try_from(duration.as_nanos()).unwrap_or(0);
    SLEPT.fetch_add(nanos, Ordering::SeqCst);
}

pub(crate) fn slept_nanos() -> i64 {
    SLEPT.load(Ordering::Relaxed)
}
