//! A node asks those that were named to it, in turn and again and again, until one lets it in.

use std::time::{Duration, Instant};

use crate::join_deadline::{JoinDeadline, NotJoined, SeedAnswer};

/// What came of the handshake with one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Greeting {
    /// It belongs to a cluster and listens to us.
    Welcome,
    /// It belongs to no cluster either.
    Waits,
    /// One of the two sides has said no for good.
    Never(String),
    /// No answer, or a reason that passes.
    NotNow(String),
}

/// What came of the request to join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinAnswer {
    LetIn,
    /// The word of the cluster's leader.
    Refused(String),
    NotNow(String),
}

/// What to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Greet this one; if [`JoinAttempt::greeted`] says so, ask it to let us in.
    Ask(String),
    /// All were asked: a moment of rest. `has_company`: others wait as we do, which was not said yet.
    Pause { has_company: bool },
}

/// The asking so far.
#[derive(Debug)]
pub struct JoinAttempt {
    seeds: Vec<String>,
    asked: usize,
    answers: Vec<SeedAnswer>,
    deadline: JoinDeadline,
    company_was_told: bool,
}

impl JoinAttempt {
    /// Asks `seeds`, for as long as `limit`.
    #[must_use]
    pub fn new(now: Instant, seeds: Vec<String>, limit: Option<Duration>) -> Self {
        let deadline = JoinDeadline::new(now, limit);
        Self { seeds, asked: 0, answers: Vec::new(), deadline, company_was_told: false }
    }

    /// # Errors
    /// [`NotJoined`]: it is time to give up.
    pub fn next(&mut self, now: Instant) -> Result<Next, NotJoined> {
        if let Some(seed) = self.seeds.get(self.asked) {
            self.asked += 1;
            return Ok(Next::Ask(seed.clone()));
        }
        self.asked = 0;
        let answers = std::mem::take(&mut self.answers);
        let company = answers.contains(&SeedAnswer::Waits);
        self.deadline.round(now, answers)?;
        let has_company = company && !std::mem::replace(&mut self.company_was_told, true);
        Ok(Next::Pause { has_company })
    }

    /// Whether to ask this one to let us in.
    pub fn greeted(&mut self, greeting: Greeting) -> bool {
        self.answers.push(match greeting {
            Greeting::Welcome => return true,
            Greeting::Waits => SeedAnswer::Waits,
            Greeting::Never(reason) => SeedAnswer::Refused(reason),
            Greeting::NotNow(reason) => SeedAnswer::NotNow(reason),
        });
        false
    }

    /// Whether we are in.
    ///
    /// # Errors
    /// [`NotJoined::Refused`]: the cluster does not want us; no other seed would say otherwise.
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

    fn asking(now: Instant) -> JoinAttempt {
        JoinAttempt::new(now, vec!["a".into(), "b".into()], Some(Duration::from_secs(10)))
    }

    #[test]
    fn each_is_asked_in_turn_and_after_a_pause_again() {
        let t0 = Instant::now();
        let mut asking = asking(t0);
        for _ in 0..2 {
            for seed in ["a", "b"] {
                assert_eq!(asking.next(t0), Ok(Next::Ask(seed.into())));
                assert!(!asking.greeted(Greeting::NotNow("silent".into())));
            }
            assert_eq!(asking.next(t0), Ok(Next::Pause { has_company: false }));
        }
        assert_eq!(asking.next(t0), Ok(Next::Ask("a".into())));
        assert!(asking.greeted(Greeting::Welcome));
        assert_eq!(asking.judged(JoinAnswer::LetIn), Ok(true));
    }

    #[test]
    fn company_is_told_of_once() {
        let t0 = Instant::now();
        let mut asking = JoinAttempt::new(t0, vec!["a".into()], None);
        for has_company in [true, false] {
            assert_eq!(asking.next(t0), Ok(Next::Ask("a".into())));
            assert!(!asking.greeted(Greeting::Waits));
            assert_eq!(asking.next(t0), Ok(Next::Pause { has_company }));
        }
    }

    #[test]
    fn the_word_of_the_leader_counts_at_once() {
        let t0 = Instant::now();
        let mut asking = asking(t0);
        let reason = "the name is taken".to_owned();
        let refused = asking.judged(JoinAnswer::Refused(reason.clone()));
        assert_eq!(refused, Err(NotJoined::Refused { reason }));
    }
}
