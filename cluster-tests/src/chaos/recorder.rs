//! Records the events of a run, with one clock for all threads.

use std::sync::Mutex;
use std::time::Instant;

use serde_json::{Value, json};

use super::history::{Event, Kind, Op};

/// Maximum number of events in a history, to bound memory use. A run with more is unknown.
const EVENTS_MAX: usize = 4_000_000;

/// Collects the history while a run is in progress.
pub struct Recorder {
    begun: Instant,
    capacity: usize,
    events: Mutex<Vec<Event>>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self { begun: Instant::now(), capacity: EVENTS_MAX, events: Mutex::default() }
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
        if events.len() < self.capacity {
            events.push(Event { t_us, kind, proc, op, key, value, node, rev });
        } else if let Some(last) = events.last_mut().filter(|last| last.op != Op::Incomplete) {
            (last.kind, last.op) = (Kind::State, Op::Incomplete);
            last.key = format!("the recorder is full after {} events", self.capacity);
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

    /// A copy of the events so far that `wanted` selects.
    #[must_use]
    pub fn select(&self, wanted: impl Fn(&Event) -> bool) -> Vec<Event> {
        let events = self.events.lock().expect("the event lock is not poisoned");
        events.iter().filter(|event| wanted(event)).cloned().collect()
    }

    /// Records that something which the checkers need could not be observed.
    pub fn incomplete(&self, why: &str) {
        self.add(Kind::State, "observer", Op::Incomplete, why, Value::Null, "");
    }

    /// Records the end of a wait for `what` to recover, and why it has not, if so.
    pub fn recovered(&self, what: &str, result: &anyhow::Result<()>) {
        let why = result.as_ref().err().map(|error| format!("{error:#}"));
        let value = json!({"done": result.is_ok(), "why": why});
        self.add(Kind::State, "observer", Op::Recovered, what, value, "");
    }

    /// Returns the number of `kind` events after the first `skip` events, and the total number of
    /// events.
    #[must_use]
    pub fn count(&self, kind: Kind, skip: usize) -> (usize, usize) {
        let events = self.events.lock().expect("the event lock is not poisoned");
        let new = events.iter().skip(skip).filter(|event| event.kind == kind).count();
        (new, events.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::check::{self, Verdict};
    use crate::chaos::plan::Plan;

    #[test]
    fn full_recorder_makes_the_run_unknown() {
        let recorder = Recorder { capacity: 2, ..Recorder::default() };
        ["load", "faults", "heal"].into_iter().for_each(|phase| recorder.phase(phase));
        let findings = check::all(&recorder.history(), &Plan::default());
        assert_eq!(findings.verdict, Verdict::Unknown);
        assert!(findings.gaps.iter().any(|gap| gap.text.contains("the recorder is full")));
    }
}
