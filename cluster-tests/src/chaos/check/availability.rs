//! P13: availability, so that a broker cannot pass by refusing everything. Publishes through nodes
//! that no fault affects must be acknowledged within one second, scaled by the machine's slowness
//! factor. Publishes shortly before or after the start or end of a fault are not checked.

use serde::Deserialize as _;

use super::{Promise, Symptom, Violation};
use crate::chaos::history::{Event, Op, Operation, Outcome, faults, operations, phase};
use crate::chaos::plan::{Fault, Shape};

/// Minimum number of publishes in a run. With fewer, their success rate is not checked.
const PUBLISHES_MIN: usize = 50;
/// How long after a fault starts or ends publishes may be slow or fail, in addition to the lease
/// time. It allows for a leader election.
const AFTER_US: u64 = 2_000_000;
/// How long two nodes that are cut apart may take to connect through a third, in addition.
const DETOUR_US: u64 = 10_000_000;
/// How long a slow node may delay the others, before it has stepped aside.
const STEP_ASIDE_US: u64 = 15_000_000;
const IN_TIME_US: u64 = 1_000_000;

pub(super) fn check(history: &[Event], lease_ms: u64, slowness: f64) -> Vec<Violation> {
    let scaled = |us: u64| (us as f64 * slowness) as u64;
    let (in_time_us, settle) = (scaled(IN_TIME_US), lease_ms * 1_000 + scaled(AFTER_US));
    let counted = counted(history, settle, scaled(DETOUR_US));
    let in_time =
        |o: &&Operation<'_>| o.outcome == Outcome::Ok && o.end_us() - o.start_us() <= in_time_us;
    let good = counted.iter().filter(in_time).count();
    if counted.len() < PUBLISHES_MIN || good * 100 >= counted.len() * 99 {
        return Vec::new();
    }
    let bad = counted.iter().find(|o| !in_time(o));
    let at = bad.map_or(0, Operation::start_us);
    let first = bad.map_or(String::new(), |o| {
        format!(
            "; the first one: {} #{} through {}",
            o.invoke.proc,
            o.invoke.number("s"),
            o.invoke.node
        )
    });
    let text = format!(
        "{} of {} publishes outside of the faults' windows were not acknowledged within {} ms{first}",
        counted.len() - good,
        counted.len(),
        in_time_us / 1_000,
    );
    vec![Violation::new(Promise::P13, at, text)]
}

/// Reports the clients that a healthy node did not admit while the cluster was degraded.
pub(super) fn locked_out(history: &[Event]) -> impl Iterator<Item = Violation> {
    history.iter().filter(|it| it.op == Op::Admission && !it.flag("admits")).map(|it| {
        let text = format!("{} cannot connect through {}", it.key, it.node);
        Violation::new(Promise::P13, it.t_us, text).symptom(Symptom::LockedOut)
    })
}

fn counted(history: &[Event], settle: u64, detour: u64) -> Vec<Operation<'_>> {
    let faults = faults(history);
    let from = phase(history, "load").unwrap_or(0);
    let until = phase(history, "drain").unwrap_or(u64::MAX);
    let excused = |o: &Operation<'_>| {
        let (start, node) = (o.start_us(), o.invoke.node.as_str());
        // Do not check publishes made during overlapping faults, because it is then unknown which
        // nodes have a majority.
        let active = faults.iter().filter(|(begun, ended, _)| (*begun..*ended).contains(&start));
        if active.count() > 1 {
            return true;
        }
        faults.iter().any(|(begun, ended, fault)| {
            let near = |at: u64| {
                start >= at.saturating_sub(IN_TIME_US) && start < at.saturating_add(settle)
            };
            let held = fault.value["affected"]
                .as_array()
                .is_some_and(|nodes| nodes.iter().any(|n| n == node || n == "*"));
            let until = match Fault::deserialize(&fault.value["planned"]) {
                Ok(Fault::Partition { shape: Shape::Bridge }) => {
                    (begun + settle + detour).min(*ended)
                }
                _ => *ended,
            };
            let is_degraded = Fault::deserialize(&fault.value["planned"])
                .is_ok_and(|it| it.degrades())
                && (*begun..begun + STEP_ASIDE_US).contains(&start);
            is_degraded
                || near(*begun)
                || near(*ended)
                || (held && (*begun..until).contains(&start))
        })
    };
    let publishes = operations(history).into_iter().filter(|o| {
        o.invoke.op == Op::Publish
            && o.invoke.number("qos") > 0
            && (from..until).contains(&o.start_us())
    });
    publishes.filter(|o| !excused(o)).collect()
}

/// Longest gap between two publish acknowledgements in cluster `a`, which gets the faults.
pub(super) fn longest_pause_ms(history: &[Event]) -> u64 {
    let (Some(from), Some(until)) = (phase(history, "load"), phase(history, "drain")) else {
        return 0;
    };
    let mut ends: Vec<u64> = operations(history)
        .iter()
        .filter(|o| o.invoke.op == Op::Publish && o.invoke.number("qos") > 0)
        .filter(|o| o.outcome == Outcome::Ok && o.invoke.cluster() == "a")
        .map(Operation::end_us)
        .filter(|at| (from..until).contains(at))
        .collect();
    ends.sort_unstable();
    ends.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0) / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::history::Kind;
    use crate::chaos::history::build::event;
    use serde_json::json;

    fn publishes(refused_from: u64) -> Vec<Event> {
        let mut history = vec![event(0, Kind::State, "run", Op::Phase, "load", json!(null))];
        for number in 0..100 {
            let at = 10 * number + 1;
            let kind = if at < refused_from { Kind::Ok } else { Kind::Fail };
            let value = json!({"s": number, "qos": 1});
            history.push(event(at, Kind::Invoke, "p", Op::Publish, "t", value.clone()));
            history.push(event(at + 2, kind, "p", Op::Publish, "t", value));
        }
        history.push(event(2_000, Kind::State, "run", Op::Phase, "drain", json!(null)));
        history
    }

    #[test]
    fn availability_checker_reports_publishes_refused_without_a_fault() {
        assert_eq!(check(&publishes(5_000), 3_000, 1.0), []);
        assert_eq!(check(&publishes(900), 3_000, 1.0).len(), 1);
        assert_eq!(longest_pause_ms(&publishes(5_000)), 10);
    }

    #[test]
    fn nodes_with_a_bridge_between_them_are_excused_only_until_the_detour() {
        let violations = |shape| {
            let mut history = publishes(900);
            history[1..].iter_mut().for_each(|event| event.t_us += 20_000_000);
            let fault = json!({"affected": ["*"], "planned": Fault::Partition { shape }});
            history.insert(1, event(1, Kind::Nemesis, "n", Op::Fault, "1", fault));
            check(&history, 3_000, 1.0).len()
        };
        assert_eq!((violations(Shape::All), violations(Shape::Bridge)), (0, 1));
    }

    #[test]
    fn availability_checker_allows_refused_publishes_around_the_time_of_a_fault() {
        let mut history = publishes(900);
        history.push(event(880, Kind::Nemesis, "n", Op::Fault, "1", json!({})));
        assert_eq!(check(&history, 3_000, 1.0), []);
    }
}
