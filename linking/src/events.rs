//! The last state changes of a link on this node. An attempt that fails like the one before is no
//! news: a remote that has been away for a day is one event, and what was before it stays readable.

use std::collections::{HashMap, VecDeque};
use std::time::SystemTime;

use spanmq_link_protocol::reason::{Reason, ReasonWord};

/// State changes kept per link.
const KEPT: usize = 200;
/// States of one attempt that wait for its end.
const STEPS_MAX: usize = 8;

/// One state change, for people.
#[derive(Debug, Clone)]
pub struct Event {
    /// When.
    pub at: SystemTime,
    /// `replication` or `forwarding`.
    pub part: &'static str,
    /// Actor name or number of the connection.
    pub who: String,
    /// New state.
    pub state: &'static str,
    /// Why.
    pub reason: Option<Reason>,
}

#[derive(Debug, Default)]
pub(crate) struct Events {
    kept: VecDeque<Event>,
    /// How it failed last, for each that has not come up since.
    failures: HashMap<(&'static str, String), Failure>,
}

#[derive(Debug)]
struct Failure {
    how: (&'static str, Option<ReasonWord>),
    /// The attempt after it, whose end is not known yet.
    attempt: Vec<Event>,
}

impl Events {
    pub(crate) fn note(&mut self, event: Event) {
        let who = (event.part, event.who.clone());
        let how = (event.state, event.reason.as_ref().map(|reason| reason.word));
        match self.failures.get_mut(&who) {
            Some(failure) if failure.how == how => return failure.attempt.clear(),
            Some(failure) if is_step(event.state) && failure.attempt.len() < STEPS_MAX => {
                return failure.attempt.push(event);
            }
            _ => {}
        }
        // It went another way this time: how it came to that is told too.
        let attempt = self.failures.remove(&who).map(|failure| failure.attempt);
        attempt.into_iter().flatten().for_each(|step| self.keep(step));
        if is_failure(event.state) {
            self.failures.insert(who, Failure { how, attempt: Vec::new() });
        }
        self.keep(event);
    }

    fn keep(&mut self, event: Event) {
        if self.kept.len() == KEPT {
            self.kept.pop_front();
        }
        self.kept.push_back(event);
    }

    /// The oldest first.
    pub(crate) fn all(&self) -> Vec<Event> {
        self.kept.iter().cloned().collect()
    }
}

fn is_step(state: &str) -> bool {
    matches!(state, "connecting" | "handshaking" | "bootstrapping")
}

fn is_failure(state: &str) -> bool {
    matches!(state, "disconnected" | "rejected")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(steps: &[(&'static str, Option<ReasonWord>)]) -> Vec<&'static str> {
        let mut events = Events::default();
        for (state, word) in steps {
            let (at, reason) = (SystemTime::now(), word.map(Reason::from));
            events.note(Event { at, part: "replication", who: "n".into(), state, reason });
        }
        events.all().iter().map(|event| event.state).collect()
    }

    #[test]
    fn the_same_failure_again_is_no_news_and_another_end_is_told_whole() {
        let refused = Some(ReasonWord::ConnectionRefused);
        let mut steps = vec![("connecting", None), ("online", None), ("disconnected", refused)];
        for _ in 0..1_000 {
            steps.extend([("connecting", None), ("disconnected", refused)]);
        }
        assert_eq!(told(&steps), ["connecting", "online", "disconnected"]);
        steps.extend([("connecting", None), ("disconnected", Some(ReasonWord::LoginRefused))]);
        steps.extend([("connecting", None), ("handshaking", None), ("online", None)]);
        let then = ["connecting", "disconnected", "connecting", "handshaking", "online"];
        assert_eq!(told(&steps)[3..], then);
    }

    #[test]
    fn the_oldest_events_go() {
        let steps: Vec<_> = (0..KEPT + 1)
            .map(|n| (if n % 2 == 0 { "connecting" } else { "online" }, None))
            .collect();
        assert_eq!(told(&steps).len(), KEPT);
        assert_eq!(told(&steps)[0], "online");
    }
}
