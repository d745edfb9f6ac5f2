//! The expiry clock, which measures the ages and deadlines of sessions, wills and messages (decision
//! 68).
//!
//! Deadlines are shared between nodes and survive restarts, so they count from 1970. The clock
//! follows the cluster clock, and so the leader's wall clock. It jumps only forwards, and remembers
//! each step, so that a deadline from before it keeps its remaining time. Backwards it slews.
//!
//! A deadline must move by [`shift_ms`], which may be too much but is never too little.
//! [`corrected_ms`] is for timestamps and dates only, because it ignores those of earlier boots.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use crate::steps::Steps;
use crate::{Instant, wall_ms};

/// A clock that is behind by more than this jumps. A smaller difference is slewed away.
pub const STEP_MIN_MS: u64 = 2_000;
/// The clock is corrected by at most one millisecond per `SLEW` elapsed milliseconds. That is faster
/// than the cluster clock slews.
const SLEW: u64 = 5;

/// Where a node gets the cluster clock from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The leader, which has sent these steps.
    Leader(Steps),
    /// This node, which leads other members.
    Leading,
    /// This node, which is the only member.
    Alone,
}

struct State {
    steps: Steps,
    /// When the clock last followed the cluster clock, in milliseconds since the boot.
    followed_at_ms: Option<u64>,
    /// Whether the clock has had no source but this machine's wall clock since the boot.
    is_new: bool,
    /// The highest value that the clock has shown before a correction.
    peak_ms: u64,
}

/// The clock of one node.
pub(crate) struct Clock {
    /// The clock's value minus the milliseconds since the boot.
    base_ms: LazyLock<AtomicI64>,
    ahead_ms: AtomicI64,
    /// The sum of the sudden decreases of `ahead_ms`, and the time of the last one.
    caught_up_ms: AtomicU64,
    caught_up_at_ms: AtomicU64,
    /// A copy of [`Steps::affects_until_ms`], which spares recent times the lock.
    affects_until_ms: AtomicU64,
    state: Mutex<State>,
}

impl Clock {
    pub(crate) const fn new() -> Self {
        Self {
            base_ms: LazyLock::new(|| base_for(wall_ms()).into()),
            ahead_ms: AtomicI64::new(0),
            caught_up_ms: AtomicU64::new(0),
            caught_up_at_ms: AtomicU64::new(0),
            affects_until_ms: AtomicU64::new(0),
            state: Mutex::new(State {
                steps: Steps::NONE,
                followed_at_ms: None,
                is_new: false,
                peak_ms: 0,
            }),
        }
    }
}

#[inline]
fn clock() -> &'static Clock {
    static CLOCK: Clock = Clock::new();
    #[cfg(feature = "testing")]
    if let Some(clock) = crate::simulated_expiry() {
        return clock;
    }
    &CLOCK
}

fn state() -> MutexGuard<'static, State> {
    clock().state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn base_for(now_ms: u64) -> i64 {
    now_ms.cast_signed() - Instant::now().since_boot_ms().cast_signed()
}

/// Milliseconds since 1970 by the expiry clock.
#[must_use]
pub fn expiry_clock_ms() -> u64 {
    expiry_clock_ms_at(Instant::now())
}

/// Like [`expiry_clock_ms`], for a caller that already has the current `Instant`.
#[must_use]
pub fn expiry_clock_ms_at(now: Instant) -> u64 {
    now.since_boot_ms().saturating_add_signed(clock().base_ms.load(Relaxed))
}

/// The highest value that the clock has shown. It slews in steps of some milliseconds, so a time that
/// was read a moment ago can be later than [`expiry_clock_ms`].
#[must_use]
pub fn expiry_clock_peak_ms() -> u64 {
    let state = state();
    state.peak_ms.max(expiry_clock_ms())
}

/// How far the expiry clock is ahead of the leader's wall clock, if that is more than [`STEP_MIN_MS`].
#[must_use]
pub fn ahead_ms() -> i64 {
    clock().ahead_ms.load(Relaxed)
}

/// An upper bound of how far the leader's wall clock has jumped towards the expiry clock since `start_ms`.
#[must_use]
pub fn caught_up_ms(start_ms: u64) -> u64 {
    let clock = clock();
    if start_ms <= clock.caught_up_at_ms.load(Relaxed) {
        clock.caught_up_ms.load(Relaxed)
    } else {
        0
    }
}

/// The leader's wall clock: the time to tell other systems.
#[must_use]
pub fn timestamp_ms() -> u64 {
    expiry_clock_ms().saturating_add_signed(-ahead_ms())
}

/// By how much a deadline that began at `start_ms` must move to keep its remaining time across the
/// clock's steps since then.
#[must_use]
pub fn shift_ms(start_ms: u64) -> u64 {
    if start_ms >= clock().affects_until_ms.load(Relaxed) {
        0
    } else {
        state().steps.shift_ms(start_ms, expiry_clock_ms())
    }
}

/// A time by the expiry clock or the cluster clock, corrected by the steps since then. Times from
/// before the boot stay as they are.
#[must_use]
pub fn corrected_ms(ms: u64) -> u64 {
    if ms >= clock().affects_until_ms.load(Relaxed) { ms } else { state().steps.corrected_ms(ms) }
}

/// The steps so far, to save beside the clock's value and to send to followers.
#[must_use]
pub fn steps() -> Steps {
    state().steps.clone()
}

/// Continues the clock of an earlier run. `now_ms` is its present value, or `None` after a boot.
pub fn resume(now_ms: Option<u64>, mut steps: Steps) {
    let mut state = state();
    clock().base_ms.store(base_for(now_ms.unwrap_or_else(wall_ms)), Relaxed);
    if now_ms.is_none() {
        steps.boot(expiry_clock_ms(), true);
    }
    clock().affects_until_ms.store(steps.affects_until_ms(), Relaxed);
    *state = State { steps, followed_at_ms: None, is_new: now_ms.is_none(), peak_ms: 0 };
}

/// Sets the clock by the cluster clock, which shows `date_ms` while the leader's wall clock shows
/// `leader_ms`. Returns the size of the step, if the clock has jumped forwards.
pub fn follow(date_ms: u64, leader_ms: u64, source: Source) -> Option<u64> {
    let is_leader = !matches!(source, Source::Leader(_));
    let (mut state, now) = (state(), Instant::now());
    let (own_ms, since_boot_ms) = (expiry_clock_ms_at(now), now.since_boot_ms());
    let before_ms = state.followed_at_ms.replace(since_boot_ms).unwrap_or(since_boot_ms);
    let step_ms = date_ms.checked_sub(own_ms).filter(|it| *it > STEP_MIN_MS);
    let is_new = std::mem::take(&mut state.is_new);
    step_ms.into_iter().for_each(|by_ms| state.steps.add(own_ms, by_ms));
    // After a boot, the cluster's time replaces this machine's in either direction.
    if is_new && (!is_leader || own_ms.abs_diff(date_ms) > STEP_MIN_MS) {
        state.steps.boot(date_ms, is_leader);
    }
    match (source, step_ms) {
        (Source::Leader(steps), _) => state.steps.adopt(steps),
        // Other members may have kept running while this machine was off. For them, what looks like
        // the correction of its boot is a step.
        (Source::Leading, Some(by_ms)) => state.steps.skip(own_ms, by_ms),
        _ => {}
    }
    let most_ms = since_boot_ms.saturating_sub(before_ms) / SLEW;
    let new_ms = match is_new || step_ms.is_some() {
        true => date_ms,
        false => date_ms.clamp(own_ms.saturating_sub(most_ms), own_ms + most_ms),
    };
    let ahead_ms = new_ms.cast_signed() - leader_ms.cast_signed();
    clock().affects_until_ms.store(state.steps.affects_until_ms(), Relaxed);
    let old_base_ms =
        clock().base_ms.swap(new_ms.cast_signed() - since_boot_ms.cast_signed(), Relaxed);
    // Other threads have read the old base until now.
    let shown_ms = Instant::now().since_boot_ms().saturating_add_signed(old_base_ms);
    state.peak_ms = if is_new { 0 } else { state.peak_ms.max(shown_ms) };
    let ahead_ms = if ahead_ms.unsigned_abs() > STEP_MIN_MS { ahead_ms } else { 0 };
    let fall_ms = clock().ahead_ms.swap(ahead_ms, Relaxed) - ahead_ms;
    if fall_ms > STEP_MIN_MS.cast_signed() {
        clock().caught_up_ms.fetch_add(fall_ms.cast_unsigned(), Relaxed);
        clock().caught_up_at_ms.store(new_ms, Relaxed);
    }
    step_ms
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn peak_stays_when_the_clock_slews_backwards() {
        let begun_ms = expiry_clock_ms();
        follow(begun_ms, begun_ms, Source::Leader(Steps::NONE));
        std::thread::sleep(Duration::from_millis(100));
        let shown_ms = expiry_clock_ms();
        follow(begun_ms, begun_ms, Source::Leader(Steps::NONE));
        assert!(expiry_clock_peak_ms() >= shown_ms);
    }
}
