//! The recent state changes of a link on this node. An attempt that fails in the same way as the
//! previous one is not recorded, so a day-long outage is one event and does not evict older ones.

use std::collections::{HashMap, VecDeque};
use std::time::SystemTime;

use spanmq_link_protocol::reason::{Reason, ReasonWord};

/// State changes kept per link.
const KEPT: usize = 200;
/// Maximum intermediate states buffered for a connection attempt whose result is still unknown.
const STEPS_MAX: usize = 8;

/// One state change of a link, as shown to operators.
#[derive(Debug, Clone)]
pub struct Event {
    /// When the state changed.
    pub at: SystemTime,
    /// The part of the link that changed: `replication` or `forwarding`.
    pub part: &'static str,
    /// Who changed state: the name of the actor that sends routes to the remote, or the number of
    /// the connection that forwards messages.
    pub who: String,
    /// The new state.
    pub state: &'static str,
    /// The reason for the change, if any.
    pub reason: Option<Reason>,
}

#[derive(Debug, Default)]
pub(crate) struct Events {
    kept: VecDeque<Event>,
    /// The last failure of each actor or connection that has not recovered since.
    failures: HashMap<(&'static str, String), Failure>,
}

#[derive(Debug)]
struct Failure {
    how: (&'static str, Option<ReasonWord>),
    /// The state changes of the reconnect attempt after this failure. They are recorded only if
    /// that attempt ends differently.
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
        // The attempt's result differs from the last failure, so record its intermediate states
        // too.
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

    /// Returns all recorded events, oldest first.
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

    fn states(steps: &[(&'static str, Option<ReasonWord>)]) -> Vec<&'static str> {
        let mut events = Events::default();
        for (state, word) in steps {
            let (at, reason) = (SystemTime::now(), word.map(Reason::from));
            events.note(Event { at, part: "replication", who: "n".into(), state, reason });
        }
        events.all().iter().map(|event| event.state).collect()
    }

    #[test]
    fn reconnect_attempt_is_recorded_only_if_its_result_differs_from_the_last() {
        let refused = Some(ReasonWord::ConnectionRefused);
        let mut steps = vec![("connecting", None), ("online", None), ("disconnected", refused)];
        for _ in 0..1_000 {
            steps.extend([("connecting", None), ("disconnected", refused)]);
        }
        assert_eq!(states(&steps), ["connecting", "online", "disconnected"]);
        steps.extend([("connecting", None), ("disconnected", Some(ReasonWord::LoginRefused))]);
        steps.extend([("connecting", None), ("handshaking", None), ("online", None)]);
        let then = ["connecting", "disconnected", "connecting", "handshaking", "online"];
        assert_eq!(states(&steps)[3..], then);
    }

    #[test]
    fn full_event_history_drops_the_oldest_event() {
        let steps: Vec<_> = (0..KEPT + 1)
            .map(|n| (if n % 2 == 0 { "connecting" } else { "online" }, None))
            .collect();
        assert_eq!(states(&steps).len(), KEPT);
        assert_eq!(states(&steps)[0], "online");
    }
}
