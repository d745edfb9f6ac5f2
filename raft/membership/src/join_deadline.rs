//! When a node that asks to join gives up. Pure: the answers and the time come in as arguments.
//!
//! Who is refused is told so within seconds; who meets nobody tries on until its time is over; who
//! meets others that wait like itself waits with them.

use std::time::{Duration, Instant};

/// How long a refusal stands before it counts while other seeds do not answer: one of them may belong
/// to the right cluster.
const GRACE: Duration = Duration::from_secs(3);

/// Why a node that asked to join gives up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotJoined {
    #[error("no member let this node in within {limit:?}; the last answer was: {last}")]
    Timeout { limit: Duration, last: String },
    #[error("this node was refused: {reason}")]
    Refused { reason: String },
}

/// What a seed that did not let us in answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeedAnswer {
    /// No, and asking again is of no use.
    Refused(String),
    /// It belongs to no cluster either.
    Waits,
    /// Nothing, or not now.
    NotNow(String),
}

/// The asking so far.
#[derive(Debug)]
pub struct JoinDeadline {
    limit: Option<Duration>,
    began: Instant,
    refused_at: Option<Instant>,
}

impl JoinDeadline {
    /// Begins to ask, for as long as `limit`.
    #[must_use]
    pub fn new(now: Instant, limit: Option<Duration>) -> Self {
        Self { limit, began: now, refused_at: None }
    }

    /// All seeds were asked once more.
    ///
    /// # Errors
    /// [`NotJoined`]: it is over.
    pub fn round(&mut self, now: Instant, answers: Vec<SeedAnswer>) -> Result<(), NotJoined> {
        if answers.contains(&SeedAnswer::Waits) {
            *self = Self::new(now, self.limit);
            return Ok(());
        }
        let (mut refusal, mut last) = (None, None);
        for answer in answers {
            match answer {
                SeedAnswer::Refused(reason) => refusal = refusal.or(Some(reason)),
                SeedAnswer::NotNow(reason) => last = Some(reason),
                SeedAnswer::Waits => {}
            }
        }
        match refusal {
            Some(reason) => {
                let since = *self.refused_at.get_or_insert(now);
                if last.is_none() || now - since >= GRACE {
                    return Err(NotJoined::Refused { reason });
                }
            }
            None => self.refused_at = None,
        }
        match self.limit.filter(|limit| now - self.began >= *limit) {
            Some(limit) => {
                let last = last.unwrap_or_else(|| "no other node was named".to_owned());
                Err(NotJoined::Timeout { limit, last })
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn no() -> SeedAnswer {
        SeedAnswer::Refused("other cluster".into())
    }

    fn silent() -> SeedAnswer {
        SeedAnswer::NotNow("nobody listens".into())
    }

    #[test]
    fn a_refusal_by_all_counts_at_once_and_one_among_the_silent_after_a_moment() {
        let t0 = Instant::now();
        let mut asking = JoinDeadline::new(t0, None);
        assert!(matches!(asking.round(t0, vec![no()]), Err(NotJoined::Refused { .. })));
        let mut asking = JoinDeadline::new(t0, None);
        assert!(asking.round(t0, vec![no(), silent()]).is_ok());
        assert!(asking.round(t0 + GRACE / 2, vec![silent(), no()]).is_ok());
        let refused = asking.round(t0 + GRACE, vec![no(), silent()]);
        assert!(matches!(refused, Err(NotJoined::Refused { .. })));
    }

    #[test]
    fn silence_counts_when_the_time_is_over_and_waiting_together_never() {
        let (t0, limit) = (Instant::now(), Duration::from_secs(60));
        let mut asking = JoinDeadline::new(t0, Some(limit));
        assert!(asking.round(t0 + limit / 2, vec![silent()]).is_ok());
        assert!(asking.round(t0 + limit * 2, vec![silent(), SeedAnswer::Waits]).is_ok());
        assert!(asking.round(t0 + limit * 5 / 2, vec![silent()]).is_ok());
        let over = asking.round(t0 + limit * 3, vec![silent()]);
        assert!(matches!(over, Err(NotJoined::Timeout { .. })));
    }
}
