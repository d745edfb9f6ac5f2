//! The join loop: a node contacts its seed nodes in turn, round after round, until one admits it.

use std::time::{Duration, Instant};

use crate::join_deadline::{JoinDeadline, NotJoined, SeedAnswer};

/// Result of the handshake with a seed node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Greeting {
    /// The seed belongs to a cluster and accepted the connection.
    Welcome,
    /// The seed belongs to no cluster yet.
    Waits,
    /// One side refused the handshake permanently.
    Never(String),
    /// No response, or a transient failure.
    NotNow(String),
}

/// Result of a join request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinAnswer {
    LetIn,
    /// The cluster's leader refused the join, with this reason.
    Refused(String),
    NotNow(String),
}

/// The next action of the join loop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Handshake with this seed. If [`JoinAttempt::greeted`] returns true, send it the join
    /// request.
    Ask(String),
    /// The round is over; pause before the next. `others_waiting` is true the first time that a round
    /// finds a seed that is also waiting for a cluster.
    Pause { others_waiting: bool },
}

/// State of the join loop.
#[derive(Debug)]
pub struct JoinAttempt {
    seeds: Vec<String>,
    asked: usize,
    answers: Vec<SeedAnswer>,
    deadline: JoinDeadline,
    waiting_reported: bool,
}

impl JoinAttempt {
    /// Starts a join attempt through `seeds` that times out after `limit`.
    #[must_use]
    pub fn new(now: Instant, seeds: Vec<String>, limit: Option<Duration>) -> Self {
        let deadline = JoinDeadline::new(now, limit);
        Self { seeds, asked: 0, answers: Vec::new(), deadline, waiting_reported: false }
    }

    /// Returns the next action of the join loop.
    ///
    /// # Errors
    /// [`NotJoined`]: the join was refused or has timed out.
    pub fn next(&mut self, now: Instant) -> Result<Next, NotJoined> {
        if let Some(seed) = self.seeds.get(self.asked) {
            self.asked += 1;
            return Ok(Next::Ask(seed.clone()));
        }
        self.asked = 0;
        let answers = std::mem::take(&mut self.answers);
        let seed_is_waiting = answers.contains(&SeedAnswer::Waits);
        self.deadline.round(now, answers)?;
        let others_waiting = seed_is_waiting && !std::mem::replace(&mut self.waiting_reported, true);
        Ok(Next::Pause { others_waiting })
    }

    /// Records the handshake result, and returns whether to send the join request to this seed.
    pub fn greeted(&mut self, greeting: Greeting) -> bool {
        self.answers.push(match greeting {
            Greeting::Welcome => return true,
            Greeting::Waits => SeedAnswer::Waits,
            Greeting::Never(reason) => SeedAnswer::Refused(reason),
            Greeting::NotNow(reason) => SeedAnswer::NotNow(reason),
        });
        false
    }

    /// Records the response to the join request, and returns whether this node was admitted.
    ///
    /// # Errors
    /// [`NotJoined::Refused`]: the leader refused this node, so trying other seeds is pointless.
    pub fn judged(&mut self, verdict: JoinAnswer) -> Result<bool, NotJoined> {
        match verdict {
            JoinAnswer::LetIn => Ok(true),
            JoinAnswer::Refused(reason) => Err(NotJoined::Refused { reason }),
            JoinAnswer::NotNow(reason) => {
                self.answers.push(SeedAnswer::NotNow(reason));
                Ok(false)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(now: Instant) -> JoinAttempt {
        JoinAttempt::new(now, vec!["a".into(), "b".into()], Some(Duration::from_secs(10)))
    }

    #[test]
    fn seeds_are_tried_in_turn_and_retried_after_a_pause() {
        let t0 = Instant::now();
        let mut attempt = attempt(t0);
        for _ in 0..2 {
            for seed in ["a", "b"] {
                assert_eq!(attempt.next(t0), Ok(Next::Ask(seed.into())));
                assert!(!attempt.greeted(Greeting::NotNow("silent".into())));
            }
            assert_eq!(attempt.next(t0), Ok(Next::Pause { others_waiting: false }));
        }
        assert_eq!(attempt.next(t0), Ok(Next::Ask("a".into())));
        assert!(attempt.greeted(Greeting::Welcome));
        assert_eq!(attempt.judged(JoinAnswer::LetIn), Ok(true));
    }

    #[test]
    fn other_waiting_seeds_are_reported_only_once() {
        let t0 = Instant::now();
        let mut attempt = JoinAttempt::new(t0, vec!["a".into()], None);
        for others_waiting in [true, false] {
            assert_eq!(attempt.next(t0), Ok(Next::Ask("a".into())));
            assert!(!attempt.greeted(Greeting::Waits));
            assert_eq!(attempt.next(t0), Ok(Next::Pause { others_waiting }));
        }
    }

    #[test]
    fn refusal_by_the_leader_ends_the_join_immediately() {
        let t0 = Instant::now();
        let mut attempt = attempt(t0);
        let reason = "the name is taken".to_owned();
        let refused = attempt.judged(JoinAnswer::Refused(reason.clone()));
        assert_eq!(refused, Err(NotJoined::Refused { reason }));
    }
}
