//! Decides when a joining node gives up. Pure: the seeds' responses and the time are arguments.
//!
//! A refused node gives up within seconds. A node that reaches no seed retries until its timeout. A
//! node whose seeds are also waiting for a cluster waits indefinitely.

use std::time::{Duration, Instant};

/// How long a refusal must persist before the join fails while other seeds are unresponsive. One of
/// those seeds may belong to the right cluster.
const GRACE: Duration = Duration::from_secs(3);

/// Why a join attempt failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotJoined {
    #[error("no member let this node in within {limit:?}; the last answer was: {last}")]
    Timeout { limit: Duration, last: String },
    #[error("this node was refused: {reason}")]
    Refused { reason: String },
}

/// The response of a seed that did not admit this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeedAnswer {
    /// A permanent refusal; retrying is pointless.
    Refused(String),
    /// The seed belongs to no cluster yet.
    NoCluster,
    /// No response, or a transient failure.
    NotNow(String),
}

/// Tracks the timeout and the refusals of a join attempt.
#[derive(Debug)]
pub struct JoinDeadline {
    limit: Option<Duration>,
    began: Instant,
    refused_at: Option<Instant>,
}

impl JoinDeadline {
    /// Starts the timeout `limit` at `now`. `None` means no timeout.
    #[must_use]
    pub fn new(now: Instant, limit: Option<Duration>) -> Self {
        Self { limit, began: now, refused_at: None }
    }

    /// Records the responses from one round over all seeds.
    ///
    /// # Errors
    /// [`NotJoined`]: the join was refused or has timed out.
    pub fn round(&mut self, now: Instant, answers: Vec<SeedAnswer>) -> Result<(), NotJoined> {
        if answers.contains(&SeedAnswer::NoCluster) {
            *self = Self::new(now, self.limit);
            return Ok(());
        }
        let (mut refusal, mut last) = (None, None);
        for answer in answers {
            match answer {
                SeedAnswer::Refused(reason) => refusal = refusal.or(Some(reason)),
                SeedAnswer::NotNow(reason) => last = Some(reason),
                SeedAnswer::NoCluster => {}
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
                let last = last.unwrap_or_else(|| "--join names no other node".to_owned());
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
    fn refusal_fails_the_join_at_once_unless_another_seed_may_still_answer() {
        let t0 = Instant::now();
        let mut deadline = JoinDeadline::new(t0, None);
        assert!(matches!(deadline.round(t0, vec![no()]), Err(NotJoined::Refused { .. })));
        let mut deadline = JoinDeadline::new(t0, None);
        assert!(deadline.round(t0, vec![no(), silent()]).is_ok());
        assert!(deadline.round(t0 + GRACE / 2, vec![silent(), no()]).is_ok());
        let refused = deadline.round(t0 + GRACE, vec![no(), silent()]);
        assert!(matches!(refused, Err(NotJoined::Refused { .. })));
    }

    #[test]
    fn join_timeout_restarts_when_a_seed_answers_that_it_has_no_cluster() {
        let (t0, limit) = (Instant::now(), Duration::from_secs(60));
        let mut deadline = JoinDeadline::new(t0, Some(limit));
        assert!(deadline.round(t0 + limit / 2, vec![silent()]).is_ok());
        assert!(deadline.round(t0 + limit * 2, vec![silent(), SeedAnswer::NoCluster]).is_ok());
        assert!(deadline.round(t0 + limit * 5 / 2, vec![silent()]).is_ok());
        let over = deadline.round(t0 + limit * 3, vec![silent()]);
        assert!(matches!(over, Err(NotJoined::Timeout { .. })));
    }
}
