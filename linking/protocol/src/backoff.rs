//! Spaces out the connection attempts that reach the remote and fail there, because each costs a
//! handshake on a line that may be metered (W-26).
//!
//! The state machines keep asking for a connection at their fixed interval (`retry`). During a pause,
//! the shell answers with the last failure and leaves the network alone. A remote that cannot be
//! reached at all costs no payload, and causes no pause.

use std::time::{Duration, Instant};

use crate::reason::{Reason, ReasonWord};
use crate::retry::jittered;

/// The longest pause, which allows about 100 handshakes a day.
pub const PAUSE_MAX: Duration = Duration::from_secs(15 * 60);
const FIRST_AFTER_REFUSAL: Duration = Duration::from_secs(2);
const FIRST_AFTER_OTHER: Duration = Duration::from_millis(500);

/// The pause between the attempts of one connection.
#[derive(Debug, Default)]
pub struct Backoff {
    started_at: Option<Instant>,
    pause: Duration,
    /// Why the last attempt failed, and when the next may start.
    failure: Option<(Reason, Instant)>,
}

impl Backoff {
    /// Starts an attempt. `hurried_at` is the last time at which something suggested that the link
    /// would now be accepted, such as an edit. That starts the pauses again from the shortest.
    ///
    /// # Errors
    /// The last failure, if its pause has not ended.
    pub fn begin(&mut self, now: Instant, hurried_at: Option<Instant>) -> Result<(), Reason> {
        match self.failure.as_ref().filter(|_| hurried_at < self.started_at) {
            Some((reason, until)) if now < *until => return Err(reason.clone()),
            Some(_) => {}
            None => self.pause = Duration::ZERO,
        }
        (self.started_at, self.failure) = (Some(now), None);
        Ok(())
    }

    /// Records that the attempt has failed. Only the first call after [`Self::begin`] counts.
    pub fn failed(&mut self, reason: &Reason, has_reached_remote: bool, random: u64) {
        let Some(started_at) = self.started_at.filter(|_| self.failure.is_none()) else { return };
        let mut until = started_at;
        if has_reached_remote {
            self.pause = match needs_operator(reason.word) {
                true => (self.pause * 7 / 4).max(FIRST_AFTER_REFUSAL),
                // A proxy whose broker is down looks like a broker that refuses by closing the
                // connection. So the pause stays near 3 % of the time since the first failure.
                false => (self.pause * 33 / 32).max(FIRST_AFTER_OTHER),
            }
            .min(PAUSE_MAX);
            until += jittered(self.pause, random);
        }
        self.failure = Some((reason.clone(), until));
    }
}

fn needs_operator(word: ReasonWord) -> bool {
    use ReasonWord as W;
    word.is_refusal()
        || matches!(
            word,
            W::TlsUntrusted
                | W::TlsExpired
                | W::TlsNameMismatch
                | W::TlsVersion1
                | W::TlsNoNames
                | W::NotTls
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const DAY_S: u32 = 86_400;

    /// Asks for a connection once a second. Returns the seconds at which an attempt was made.
    fn attempts(word: ReasonWord, has_reached_remote: bool, seconds: u32) -> Vec<u32> {
        let (start, mut backoff) = (Instant::now(), Backoff::default());
        let attempt = |second: &u32| {
            let begun = backoff.begin(start + *second * SECOND, None);
            backoff.failed(&word.into(), has_reached_remote, 0);
            begun.is_ok()
        };
        (0..seconds).filter(attempt).collect()
    }

    fn refused_for_an_hour(start: Instant) -> Backoff {
        let mut backoff = Backoff::default();
        for second in 0..3_600 {
            let _ = backoff.begin(start + second * SECOND, None);
            backoff.failed(&ReasonWord::LoginRefused.into(), true, 0);
        }
        backoff
    }

    #[test]
    fn refused_link_makes_about_a_hundred_attempts_a_day() {
        let attempts = attempts(ReasonWord::InvitationRevoked, true, DAY_S);
        assert_eq!(attempts[..7], [0, 2, 6, 12, 22, 39, 69]);
        assert!((96..=120).contains(&attempts.len()), "{}", attempts.len());
    }

    #[test]
    fn remote_that_closes_the_connection_is_retried_promptly_at_first_and_rarely_later() {
        let attempts = attempts(ReasonWord::ConnectionLost, true, 2 * DAY_S);
        assert!(attempts.windows(2).all(|it| it[0] > 60 || it[1] - it[0] <= 2));
        assert!(attempts.iter().filter(|second| **second >= DAY_S).count() <= 110);
    }

    #[test]
    fn unreachable_remote_causes_no_pause() {
        assert_eq!(attempts(ReasonWord::ConnectionRefused, false, 600).len(), 600);
    }

    #[test]
    fn pauses_start_again_after_a_hint_or_a_connection() {
        let start = Instant::now();
        let (now, much_later) = (start + 3_600 * SECOND, start + 7_200 * SECOND);
        let (mut hurried, mut accepted) = (refused_for_an_hour(start), refused_for_an_hour(start));
        assert_eq!(hurried.begin(now, Some(start)), Err(ReasonWord::LoginRefused.into()));
        assert_eq!(accepted.begin(much_later, None), Ok(()));
        for (mut backoff, hint) in [(hurried, Some(much_later)), (accepted, None)] {
            assert_eq!(backoff.begin(much_later + SECOND, hint), Ok(()));
            backoff.failed(&ReasonWord::LoginRefused.into(), true, 0);
            assert!(backoff.begin(much_later + 2 * SECOND, hint).is_err());
            assert_eq!(backoff.begin(much_later + 4 * SECOND, hint), Ok(()));
        }
    }
}
