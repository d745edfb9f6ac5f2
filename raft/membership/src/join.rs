//! The join loop: a node contacts its seed nodes in turn, round after round, until one admits it.

use std::time::{Duration, Instant};

use crate::join_deadline::{JoinDeadline, NotJoined, SeedAnswer};

/// Result of the handshake with a seed node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandshakeResult {
    /// The seed belongs to a cluster and accepted the connection.
    Welcome,
    /// The seed belongs to no cluster yet.
    NoCluster,
    /// One side refused the handshake permanently.
    Refused(String),
    /// No response, or a transient failure.
    NotNow(String),
}

/// Result of a join request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinAnswer {
    Admitted,
    /// The cluster's leader refused the join, with this reason.
    Refused(String),
    NotNow(String),
}

/// The next action of the join loop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Handshake with this seed. If [`JoinAttempt::on_handshake`] returns true, send it the join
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
        let seed_is_waiting = answers.contains(&SeedAnswer::NoCluster);
        self.deadline.round(now, answers)?;
        let others_waiting =
            seed_is_waiting && !std::mem::replace(&mut self.waiting_reported, true);
        Ok(Next::Pause { others_waiting })
    }

    /// Records the handshake result, and returns whether to send the join request to this seed.
    pub fn on_handshake(&mut self, handshake: HandshakeResult) -> bool {
        self.answers.push(match handshake {
            HandshakeResult::Welcome => return true,
            HandshakeResult::NoCluster => SeedAnswer::NoCluster,
            HandshakeResult::Refused(reason) => SeedAnswer::Refused(reason),
            HandshakeResult::NotNow(reason) => SeedAnswer::NotNow(reason),
        });
        false
    }

    /// Records the response to the join request, and returns whether this node was admitted.
    ///
    /// # Errors
    /// [`NotJoined::Refused`]: the leader refused this node, so trying other seeds is pointless.
    pub fn on_join_answer(&mut self, verdict: JoinAnswer) -> Result<bool, NotJoined> {
        match verdict {
            JoinAnswer::Admitted => Ok(true),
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
                assert!(!attempt.on_handshake(HandshakeResult::NotNow("silent".into())));
            }
            assert_eq!(attempt.next(t0), Ok(Next::Pause { others_waiting: false }));
        }
        assert_eq!(attempt.next(t0), Ok(Next::Ask("a".into())));
        assert!(attempt.on_handshake(HandshakeResult::Welcome));
        assert_eq!(attempt.on_join_answer(JoinAnswer::Admitted), Ok(true));
    }

    #[test]
    fn seeds_that_have_no_cluster_yet_are_reported_only_once() {
        let t0 = Instant::now();
        let mut attempt = JoinAttempt::new(t0, vec!["a".into()], None);
        for others_waiting in [true, false] {
            assert_eq!(attempt.next(t0), Ok(Next::Ask("a".into())));
            assert!(!attempt.on_handshake(HandshakeResult::NoCluster));
            assert_eq!(attempt.next(t0), Ok(Next::Pause { others_waiting }));
        }
    }

    #[test]
    fn refusal_by_the_leader_ends_the_join_immediately() {
        let t0 = Instant::now();
        let mut attempt = attempt(t0);
        let reason = "the name is taken".to_owned();
        let refused = attempt.on_join_answer(JoinAnswer::Refused(reason.clone()));
        assert_eq!(refused, Err(NotJoined::Refused { reason }));
    }
}
