//! Schedules reconnect attempts, and limits how often repeated failures are logged above debug
//! level (W-26). Shared by the replication actor and the forwarding connections.

use crate::reason::{Reason, ReasonWord};
use std::time::{Duration, Instant};

/// The first this many failures with the same reason are logged above debug level; after that, only
/// every [`LOUD_EVERY`]th is.
const LOUD_FIRST: u32 = 10;
/// After the first `LOUD_FIRST` failures with the same reason, only one in this many is logged
/// above debug level. At one attempt per 5 s, that is once per 30 s.
const LOUD_EVERY: u32 = 6;
/// Minimum interval between the starts of two attempts when a retry is brought forward.
const EARLY_RETRY_MIN: Duration = Duration::from_millis(500);
/// Two session takeovers within this time mean that another client uses our client ID.
const CONFLICT_WINDOW: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Retry {
    base: Duration,
    started_at: Option<Instant>,
    last: Option<ReasonWord>,
    repeats: u32,
    taken_over_at: Option<Instant>,
    #[cfg(feature = "mutants")]
    worked: bool,
}

impl Retry {
    /// Creates a retry schedule. `base` is the interval between the starts of two attempts, before
    /// jitter.
    pub(crate) fn new(base: Duration) -> Retry {
        Retry {
            base,
            started_at: None,
            last: None,
            repeats: 0,
            taken_over_at: None,
            #[cfg(feature = "mutants")]
            worked: false,
        }
    }

    pub(crate) fn attempt_starts(&mut self, now: Instant) {
        self.started_at = Some(now);
    }

    /// When the next attempt is due: `base` ± 10 % jitter after the start of the previous one.
    pub(crate) fn next_attempt(&self, now: Instant, random: u64) -> Instant {
        #[cfg(feature = "mutants")]
        if self.worked {
            fail::fail_point!("mutant::reconnect-given-up", |_| now + Duration::from_secs(3_600));
        }
        let started = self.started_at.unwrap_or(now);
        (started + jittered(self.base, random)).max(now)
    }

    /// The earliest time for a connection attempt that does not wait for the regular retry
    /// interval.
    pub(crate) fn soonest(&self, now: Instant) -> Instant {
        self.started_at.map_or(now, |started| (started + EARLY_RETRY_MIN).max(now))
    }

    pub(crate) fn succeeded(&mut self) {
        self.last = None;
        self.repeats = 0;
        #[cfg(feature = "mutants")]
        {
            self.worked = true;
        }
    }

    /// Reports a session takeover as a client ID conflict only if it happens twice within a minute
    /// (W-4). A single one may be caused by our own older connection.
    pub(crate) fn judge_takeover(&mut self, now: Instant, reason: Reason) -> Reason {
        if reason.word != ReasonWord::ClientIdConflict {
            return reason;
        }
        let before = self.taken_over_at.replace(now);
        match before {
            Some(at) if now.duration_since(at) <= CONFLICT_WINDOW => reason,
            _ => Reason { word: ReasonWord::SessionEnded, ..reason },
        }
    }

    /// Records a failure, and returns whether to log it above debug level.
    pub(crate) fn failed(&mut self, word: ReasonWord) -> bool {
        self.repeats = if self.last == Some(word) { self.repeats.saturating_add(1) } else { 1 };
        self.last = Some(word);
        self.repeats <= LOUD_FIRST || self.repeats.is_multiple_of(LOUD_EVERY)
    }
}

/// Applies a random jitter of ± 10 % to `base`.
pub(crate) fn jittered(base: Duration, random: u64) -> Duration {
    let base_ms = u64::try_from(base.as_millis()).unwrap_or(u64::MAX);
    let spread = base_ms / 5;
    let least = base_ms.saturating_sub(base_ms / 10);
    Duration::from_millis(least.saturating_add(random % spread.saturating_add(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_jitter_stays_within_ten_percent() {
        for random in [0, 1, 449, 899, 900, 901, u64::MAX] {
            let pause = jittered(Duration::from_millis(4_500), random);
            assert!(pause >= Duration::from_millis(4_050), "{pause:?}");
            assert!(pause <= Duration::from_millis(4_950), "{pause:?}");
        }
    }

    #[test]
    fn retry_delay_counts_from_the_start_of_the_attempt() {
        let t0 = Instant::now();
        let mut retry = Retry::new(Duration::from_secs(1));
        retry.attempt_starts(t0);
        let failed_late = t0 + Duration::from_secs(9);
        assert_eq!(retry.next_attempt(failed_late, 0), failed_late);
        let failed_soon = t0 + Duration::from_millis(1);
        assert_eq!(retry.next_attempt(failed_soon, 0), t0 + Duration::from_millis(900));
    }

    #[test]
    fn repeated_failure_is_logged_ten_times_then_every_sixth_time() {
        let mut retry = Retry::new(Duration::from_secs(1));
        let loud: Vec<u32> =
            (1..=24).filter(|_| retry.failed(ReasonWord::UnknownCluster)).collect();
        assert_eq!(loud.len(), 10 + 3);
        assert!(retry.failed(ReasonWord::AclDenied), "a new reason is logged at once");
    }

    #[test]
    fn only_two_takeovers_within_a_minute_are_a_client_id_conflict() {
        let t0 = Instant::now();
        let mut retry = Retry::new(Duration::from_secs(1));
        let takeover = || Reason::new(ReasonWord::ClientIdConflict);
        assert_eq!(retry.judge_takeover(t0, takeover()).word, ReasonWord::SessionEnded);
        let later = t0 + Duration::from_secs(61);
        assert_eq!(retry.judge_takeover(later, takeover()).word, ReasonWord::SessionEnded);
        let again = later + Duration::from_secs(59);
        assert_eq!(retry.judge_takeover(again, takeover()).word, ReasonWord::ClientIdConflict);
    }
}
