//! Records the events of a run, with one clock for all threads.

use std::sync::Mutex;
use std::time::Instant;

use serde_json::Value;

use super::history::{Event, Kind, Op};

/// Maximum number of events in a history, to bound memory use. Further events are dropped.
const EVENTS_MAX: usize = 4_000_000;

/// Collects the history while a run is in progress.
pub struct Recorder {
    begun: Instant,
    events: Mutex<Vec<Event>>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self { begun: Instant::now(), events: Mutex::default() }
    }
}

impl Recorder {
    /// Records an event with the current time.
    pub fn add(&self, kind: Kind, proc: &str, op: Op, key: &str, value: Value, node: &str) {
        self.add_at(kind, proc, op, key, value, node, None);
    }

    /// Records an event with the current time and an optional link revision.
    #[expect(clippy::too_many_arguments, reason = "these are the fields of an event")]
    pub fn add_at(
        &self,
        kind: Kind,
        proc: &str,
        op: Op,
        key: &str,
        value: Value,
        node: &str,
        rev: Option<u64>,
    ) {
        let (proc, key, node) = (proc.to_owned(), key.to_owned(), node.to_owned());
        let mut events = self.events.lock().expect("the event lock is not poisoned");
        // Read the clock under the lock, so that events are stored in time order.
        let t_us = u64::try_from(self.begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        if events.len() < EVENTS_MAX {
            events.push(Event { t_us, kind, proc, op, key, value, node, rev });
        }
    }

    /// Records the start of a phase.
    pub fn phase(&self, name: &str) {
        self.add(Kind::State, "run", Op::Phase, name, Value::Null, "");
    }

    /// A copy of the events recorded so far.
    #[must_use]
    pub fn history(&self) -> Vec<Event> {
        self.events.lock().expect("the event lock is not poisoned").clone()
    }

    /// Returns the number of `op` events after the first `skip` events, and the total number of
    /// events.
    #[must_use]
    pub fn count(&self, op: Op, skip: usize) -> (usize, usize) {
        let events = self.events.lock().expect("the event lock is not poisoned");
        let new = events.iter().skip(skip).filter(|event| event.op == op).count();
        (new, events.len())
    }
}
