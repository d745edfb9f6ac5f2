//! P11: while a node cannot write to its disk, it acknowledges no message that it must store, and
//! still responds to status requests.

use super::sessions::Overview;
use super::{Promise, Violation};
use crate::chaos::history::{Event, Op, faults};

/// During any disk fault longer than this, the node must answer at least one status request. The
/// observer sends five a second.
const SILENT_US: u64 = 2_500_000;
const EXAMPLES: usize = 5;

pub(super) fn check(history: &[Event]) -> Vec<Violation> {
    let cannot_write = faults(history).into_iter().filter(|(_, _, event)| {
        let name = event.value["fault"].as_str().unwrap_or_default();
        name.starts_with("N11") && (name.ends_with("Full") || name.ends_with("Short"))
    });
    let mut found = Vec::new();
    for (from, until, event) in cannot_write {
        let affected = event.value["affected"].as_array().into_iter().flatten();
        // `*` is no node: it says that the fault affects the whole cluster.
        for node in affected.filter_map(|node| node.as_str()).filter(|node| *node != "*") {
            found.extend(acknowledged(history, node, from, until));
            let answers = history
                .iter()
                .any(|e| e.op == Op::Raft && e.node == node && (from..until).contains(&e.t_us));
            if !answers && until.saturating_sub(from) > SILENT_US {
                let text = format!("{node} told nothing while its disk was full");
                found.push(Violation::new(Promise::P11, from, text));
            }
        }
    }
    found
}

/// Finds publishes that `node` acknowledged during the fault for persistent sessions stored on it.
fn acknowledged(history: &[Event], node: &str, from: u64, until: u64) -> Vec<Violation> {
    let overview = Overview::of(history);
    let mut found = Vec::new();
    for ((publisher, number), message) in &overview.messages {
        let (start, end) = (message.operation.start_us(), message.operation.end_us());
        let within = from <= start && end < until && message.operation.invoke.node == node;
        if !within || !message.acknowledged() {
            continue;
        }
        let keeps = |(name, session): &(&&str, &super::sessions::Session<'_>)| {
            session.persistent
                && session.stays_at(node, start, end)
                && session.wanted(message).is_some_and(|subscription| subscription.qos > 0)
                && !was_seen_elsewhere(history, name, node, (start, end))
        };
        if let Some((name, _)) = overview.sessions.iter().find(keeps) {
            let text = format!(
                "{publisher}#{number} was acknowledged by {node}, whose disk is full, though {name} has its session there"
            );
            found.push(Violation::new(Promise::P11, end, text));
        }
    }
    found.sort_by_key(|violation| violation.at_us);
    found.truncate(EXAMPLES);
    found
}

/// Whether the last sample before a publish, or the first one after it, shows the session on
/// another node. Its client may still connect to `node`, which then relays it.
fn was_seen_elsewhere(history: &[Event], name: &str, node: &str, (start, end): (u64, u64)) -> bool {
    let samples = history.iter().filter(|e| e.op == Op::Sessions && e.value[name].is_string());
    let before = samples.clone().rfind(|sample| sample.t_us <= start);
    let after = samples.clone().find(|sample| sample.t_us >= end);
    before.into_iter().chain(after).any(|sample| sample.value[name] != node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::history::Kind;
    use crate::chaos::history::build::event;
    use serde_json::json;

    /// A history with a publish at `at` ms, in which the disk of `a/n1` is full from 100 to 200 ms.
    fn history(at: u64, code: Kind) -> Vec<Event> {
        let connected = json!({"persistent": true, "present": false});
        let fault = json!({"fault": "N11 disk of Leader Full", "affected": ["a/n1"]});
        let value = json!({"s": 1, "c": 1, "qos": 1});
        let mut history = vec![
            event(1, Kind::Ok, "sub", Op::Connect, "", connected),
            event(2, Kind::Ok, "sub", Op::Subscribe, "#", json!({"qos": 1})),
            event(100, Kind::Nemesis, "nemesis", Op::Fault, "0", fault),
            event(200, Kind::Nemesis, "nemesis", Op::Healed, "0", json!({})),
            event(at, Kind::Invoke, "pub", Op::Publish, "x", value.clone()),
            event(at + 1, code, "pub", Op::Publish, "x", value),
        ];
        history.sort_by_key(|event| event.t_us);
        history
    }

    #[test]
    fn checker_reports_a_publish_acknowledged_while_the_disk_is_full() {
        assert_eq!(check(&history(150, Kind::Ok)).len(), 1);
        assert_eq!(check(&history(150, Kind::Fail)), []);
        assert_eq!(check(&history(250, Kind::Ok)), []);
    }

    #[test]
    fn ack_on_a_full_disk_is_accepted_if_the_home_has_moved() {
        for (node, faults) in [("a/n1", 1), ("a/n2", 0)] {
            let mut moved = history(150, Kind::Ok);
            moved.push(event(90, Kind::State, "observer", Op::Sessions, "", json!({"sub": node})));
            moved.sort_by_key(|event| event.t_us);
            assert_eq!(check(&moved).len(), faults, "{node}");
        }
    }

    #[test]
    fn checker_accepts_an_ack_on_a_full_disk_if_the_session_may_be_on_another_node() {
        let mut elsewhere = history(150, Kind::Ok);
        let again = json!({"persistent": true, "present": true});
        elsewhere.push(event(20, Kind::Info, "sub", Op::Connect, "", again).on("a/n2"));
        elsewhere.sort_by_key(|event| event.t_us);
        assert_eq!(check(&elsewhere), []);
    }
}
