//! Checks that no node panics, leaks resources or floods its log with errors.

use std::collections::{BTreeMap, BTreeSet};

use super::{Promise, Symptom, Violation};
use crate::chaos::history::{Event, Op};

/// Maximum number of errors per minute that a node may log during the faults.
const ERRORS_PER_MINUTE: u64 = 600;
/// For each resource, how much a node's usage may grow between the start and the end of a run, in
/// addition to 20 %, before it counts as a leak.
const SLACK: [(&str, u64); 3] = [("descriptors", 64), ("threads", 8), ("rss_kib", 96 * 1024)];

pub(super) fn check(history: &[Event]) -> Vec<Violation> {
    let mut first: BTreeMap<(&str, u64), &Event> = BTreeMap::new();
    let mut found = Vec::new();
    // Devices connect after the first sample. Each takes a socket, and another if it is relayed.
    let devices = history.iter().map(|it| &it.proc).filter(|name| name.starts_with("devices-"));
    let sockets = 2 * BTreeSet::from_iter(devices).len() as u64;
    for event in history.iter().filter(|event| event.op == Op::Health) {
        let mut report = |symptom, text: String| {
            found.push(Violation::new(Promise::Health, event.t_us, text).symptom(symptom))
        };
        if let Some(line) = event.value["fatal"].as_str() {
            report(Symptom::Other, format!("{}: {line}", event.node));
        }
        let errors = event.number("errors_per_minute");
        if errors > ERRORS_PER_MINUTE {
            report(Symptom::ErrorFlood, format!("{} logs {errors} errors a minute", event.node));
        }
        if event.number("pid") == 0 {
            continue;
        }
        // Store each node's initial resource usage by PID, so that a restarted process is not
        // compared with the old one.
        let before = first.entry((&event.node, event.number("pid"))).or_insert(event);
        for (what, slack) in SLACK {
            let (was, is) = (before.number(what), event.number(what));
            if is > was + was / 5 + slack + if what == "descriptors" { sockets } else { 0 } {
                report(Symptom::Other, format!("{what} of {} grew from {was} to {is}", event.node));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::history::Kind;
    use crate::chaos::history::build::event;
    use serde_json::{Value, json};

    fn health(value: Value) -> Event {
        event(1, Kind::State, "observer", Op::Health, "", value)
    }

    #[test]
    fn checker_reports_leaks_panics_and_error_floods() {
        let start = health(json!({"pid": 7, "descriptors": 100, "threads": 20, "rss_kib": 50_000}));
        let end = health(json!({"pid": 7, "descriptors": 120, "threads": 20, "rss_kib": 90_000}));
        assert_eq!(check(&[start.clone(), end]), []);
        let leak = health(json!({"pid": 7, "descriptors": 900, "threads": 20, "rss_kib": 50_000}));
        assert_eq!(check(&[start, leak]).len(), 1);
        assert_eq!(check(&[health(json!({"fatal": "panicked at x"}))]).len(), 1);
        assert_eq!(check(&[health(json!({"errors_per_minute": 9_000}))]).len(), 1);
    }
}
