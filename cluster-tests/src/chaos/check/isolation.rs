//! Honesty: a node that is cut off from a majority acknowledges no QoS 1 or 2 message.

use super::windows::{Window, windows};
use super::{Promise, Violation};
use crate::chaos::history::{Event, Op, Operation, Outcome, operations};
use crate::chaos::plan::{Fault, Plan, Shape};

/// How far the recorded start and end of a partition may be from the real ones.
const MARGIN_US: f64 = 1_000_000.0;

pub(super) fn check(history: &[Event], plan: &Plan) -> Option<Violation> {
    // Of two voters, neither can go on without the other.
    if plan.nodes < 3 || plan.faults().any(|it| it.changes_members()) {
        return None;
    }
    let margin_us = (MARGIN_US * plan.slowness) as u64;
    let mut cuts = windows(history);
    cuts.retain(|it| matches!(it.fault, Fault::Partition { shape } if shape != Shape::Bridge));
    let is_within = |publish: &Operation<'_>, cut: &Window| {
        cut.nodes.contains(&publish.invoke.node)
            && publish.start_us() > cut.from_us + plan.lease_ms * 1_000 + margin_us
            && publish.end_us().saturating_add(margin_us) < cut.until_us
    };
    let acknowledged = |it: &Operation<'_>| {
        it.invoke.op == Op::Publish && it.invoke.number("qos") > 0 && it.outcome == Outcome::Ok
    };
    let mut publishes = operations(history).into_iter().filter(acknowledged);
    let found = publishes.find(|publish| cuts.iter().any(|cut| is_within(publish, cut)))?;
    let Event { node, proc, .. } = found.invoke;
    let text = format!("{node} acknowledged a message of {proc} while it was cut off");
    Some(Violation::new(Promise::Honesty, found.start_us(), text))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::chaos::history::Kind;
    use crate::chaos::history::build::event;

    fn is_reported(at_ms: u64, answer: Kind, node: &str) -> bool {
        let planned = Fault::Partition { shape: Shape::FollowerAlone };
        let fault = json!({"affected": ["a1"], "planned": planned});
        let publish = |at_ms, kind| Event {
            node: node.to_owned(),
            ..event(at_ms, kind, "p", Op::Publish, "t", json!({"s": 1, "qos": 1}))
        };
        let history = [
            event(1, Kind::Nemesis, "n", Op::Fault, "1", fault),
            publish(at_ms, Kind::Invoke),
            publish(at_ms + 1, answer),
        ];
        let plan = Plan { nodes: 3, lease_ms: 3_000, slowness: 1.0, ..Plan::default() };
        check(&history, &plan).is_some()
    }

    #[test]
    fn only_an_acknowledgement_of_the_isolated_node_after_its_lease_is_reported() {
        assert!(is_reported(5_000, Kind::Ok, "a1"));
        assert!(!is_reported(2_000, Kind::Ok, "a1"));
        assert!(!is_reported(5_000, Kind::Fail, "a1"));
        assert!(!is_reported(5_000, Kind::Ok, "a2"));
    }
}
