//! P6: the configuration of a link is linearizable through any node.
//!
//! Responses that carry a revision (a Raft index) are checked by comparing revisions. For responses
//! without one (404, 204), the checker searches for a linearization of each link name's operations.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

use super::{Gap, Promise, Violation};
use crate::chaos::history::{Event, Op, Operation, Outcome, operations};

/// Maximum number of states that the search visits. If it needs more, the run is unknown.
const STATES_MAX: usize = 200_000;

/// Returns the violations, and a gap for each search that did not finish.
pub(super) fn check(history: &[Event]) -> (Vec<Violation>, Vec<Gap>) {
    let mut by_name: BTreeMap<(&str, &str), Vec<Operation<'_>>> = BTreeMap::new();
    for operation in operations(history) {
        if matches!(
            operation.invoke.op,
            Op::LinkCreate | Op::LinkUpdate | Op::LinkDelete | Op::LinkRead
        ) {
            let id = (operation.invoke.cluster(), operation.invoke.key.as_str());
            by_name.entry(id).or_default().push(operation);
        }
    }
    let (mut found, mut gaps) = (Vec::new(), Vec::new());
    for ((_, name), operations) in &by_name {
        found.extend(revisions(name, operations));
        match search(name, operations, STATES_MAX) {
            Ok(violation) => found.extend(violation),
            Err(gap) => gaps.push(gap),
        }
    }
    (found, gaps)
}

fn revisions(name: &str, operations: &[Operation<'_>]) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut values: BTreeMap<u64, &serde_json::Value> = BTreeMap::new();
    let mut ended: Vec<(u64, u64)> = Vec::new();
    for operation in operations.iter().filter(|o| o.outcome == Outcome::Ok) {
        let Some((end, revision)) = operation.end.and_then(|e| Some((e, e.rev?))) else { continue };
        let value = &end.value["value"];
        let known = values.entry(revision).or_insert(value);
        if *known != value {
            let text = format!("link {name}: revision {revision} is {known} and {value}");
            found.push(Violation::new(Promise::P6, end.t_us, text));
        }
        ended.push((end.t_us, revision));
    }
    ended.sort_unstable();
    // Replace each revision by the highest one returned up to that time.
    let mut highest = 0;
    for (_, revision) in &mut ended {
        highest = highest.max(*revision);
        *revision = highest;
    }
    for operation in operations.iter().filter(|o| o.outcome == Outcome::Ok) {
        let Some((end, revision)) = operation.end.and_then(|e| Some((e, e.rev?))) else { continue };
        let before = ended.partition_point(|(at, _)| *at < operation.start_us());
        let Some((_, least)) = before.checked_sub(1).and_then(|at| ended.get(at)) else { continue };
        let writes = operation.invoke.op != Op::LinkRead;
        if revision < *least || (writes && revision == *least) {
            let text = format!(
                "link {name}: {:?} of {} through {} has revision {revision}, though {least} had been answered before it began",
                operation.invoke.op, operation.invoke.proc, end.node
            );
            found.push(Violation::new(Promise::P6, end.t_us, text));
        }
    }
    found
}

/// The modelled state of one link name: its value, or `None` if the link does not exist.
type Register = Option<u64>;

/// Applies `operation` to the model. Returns the new state, or `None` if the operation's result is
/// impossible in the current state.
fn step(operation: &Operation<'_>, register: Register) -> Option<Register> {
    let input = operation.invoke.value["value"].as_u64();
    let done = operation.outcome != Outcome::Fail;
    match operation.invoke.op {
        // A refused write also constrains the state: it shows whether the link existed.
        Op::LinkCreate if done => register.is_none().then_some(input),
        Op::LinkCreate => register.is_some().then_some(register),
        Op::LinkUpdate if done => register.is_some().then_some(input),
        Op::LinkUpdate => register.is_none().then_some(register),
        Op::LinkDelete if done => register.is_some().then_some(None),
        Op::LinkDelete => register.is_none().then_some(register),
        _ => {
            let end = operation.end?;
            let seen = if done { end.value["value"].as_u64() } else { None };
            (seen == register).then_some(register)
        }
    }
}

/// Wing and Gong's linearizability search, with a cache of visited states. A write with unknown
/// outcome may take effect at any time after it began, or never. If no read has seen its value, it
/// matters only by creating or deleting the link, and the earliest of its kind can stand for all.
/// This keeps the search small when a cluster is unavailable for long.
fn search(
    name: &str,
    operations: &[Operation<'_>],
    states_max: usize,
) -> Result<Option<Violation>, Gap> {
    let reads = operations.iter().filter(|it| it.invoke.op == Op::LinkRead);
    let read: HashSet<_> = reads.filter_map(|it| it.end?.value["value"].as_u64()).collect();
    let is_unseen = |it: &Operation<'_>| {
        it.outcome == Outcome::Unknown && !read.contains(&it.invoke.number("value"))
    };
    let can_matter = |it: &&Operation<'_>| {
        !is_unseen(it) || matches!(it.invoke.op, Op::LinkCreate | Op::LinkDelete)
    };
    let mut open: Vec<_> = operations.iter().filter(can_matter).collect();
    // Sort by descending end time, so that the stack-based search first tries the operations in the
    // order in which they completed. That order is nearly always a valid linearization.
    open.sort_by_key(|operation| Reverse(operation.end_us()));
    let certain = open.iter().filter(|o| o.outcome != Outcome::Unknown).count();
    let mut visited: HashSet<(Vec<u64>, Register)> = HashSet::new();
    let mut stack = vec![(vec![0_u64; open.len().div_ceil(64)], None::<u64>, 0_usize)];
    let mut furthest = 0;
    while let Some((taken, register, done)) = stack.pop() {
        furthest = furthest.max(done);
        if done == certain {
            return Ok(None);
        }
        if visited.len() >= states_max {
            let text =
                format!("link {name}: the search for an order gave up after {states_max} states");
            return Err(Gap { text });
        }
        if !visited.insert((taken.clone(), register)) {
            continue;
        }
        let is_taken = |at: usize| taken[at / 64] >> (at % 64) & 1 == 1;
        // Find the earliest end time of the remaining operations. One that began after it cannot be
        // next in the linearization, and is skipped.
        let bound = (0..open.len()).filter(|at| !is_taken(*at)).map(|at| open[at].end_us()).min();
        let is_next = |at: &usize| !is_taken(*at) && Some(open[*at].start_us()) <= bound;
        let (mut unseen, others): (Vec<_>, Vec<_>) =
            (0..open.len()).filter(is_next).partition(|at| is_unseen(open[*at]));
        let is_needed = others.iter().any(|at| step(open[*at], register).is_none());
        unseen.retain(|at| is_needed && step(open[*at], register).is_some());
        for at in unseen.into_iter().take(1).chain(others) {
            if let Some(next) = step(open[at], register) {
                let mut with = taken.clone();
                with[at / 64] |= 1 << (at % 64);
                let counted = usize::from(open[at].outcome != Outcome::Unknown);
                stack.push((with, next, done + counted));
            }
        }
    }
    let at_us = operations.last().map_or(0, Operation::start_us);
    let text = format!(
        "link {name}: no order explains its {} operations; {furthest} of {certain} can be put in one",
        open.len()
    );
    Ok(Some(Violation::new(Promise::P6, at_us, text)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::history::Kind;
    use crate::chaos::history::build::event;
    use serde_json::json;

    fn done(at: u64, until: u64, proc: &str, op: Op, value: u64, rev: u64) -> [Event; 2] {
        let value = json!({"value": value});
        [
            event(at, Kind::Invoke, proc, op, "x", value.clone()),
            event(until, Kind::Ok, proc, op, "x", value).rev(rev),
        ]
    }

    fn check(history: &[Event]) -> Vec<Violation> {
        let (found, gaps) = super::check(history);
        assert_eq!(gaps, []);
        found
    }

    #[test]
    fn search_that_does_not_finish_is_a_gap() {
        let history = sorted(&[
            done(1, 2, "p", Op::LinkCreate, 1, 10),
            done(3, 4, "p", Op::LinkUpdate, 2, 11),
        ]);
        assert!(search("x", &operations(&history), 1).is_err());
    }

    #[test]
    fn many_writes_with_unknown_outcome_do_not_hide_a_value_that_nobody_wrote() {
        let mut history = sorted(&[done(1, 2, "p", Op::LinkCreate, 1, 10)]);
        for (at, op) in (3..93).zip([Op::LinkCreate, Op::LinkUpdate, Op::LinkDelete].repeat(30)) {
            history.push(event(at, Kind::Invoke, &format!("p{at}"), op, "x", json!({"value": at})));
        }
        history.extend(done(100, 101, "q", Op::LinkRead, 999, 11));
        assert_eq!(check(&history).len(), 1);
    }

    fn sorted(parts: &[[Event; 2]]) -> Vec<Event> {
        let mut history = parts.concat();
        history.sort_by_key(|event| event.t_us);
        history
    }

    #[test]
    fn checker_accepts_linearizable_reads_and_writes() {
        let history = sorted(&[
            done(1, 2, "p", Op::LinkCreate, 1, 10),
            done(3, 6, "p", Op::LinkUpdate, 2, 11),
            done(4, 5, "q", Op::LinkRead, 1, 10),
            done(7, 8, "q", Op::LinkRead, 2, 11),
        ]);
        assert_eq!(check(&history), []);
    }

    #[test]
    fn checker_reports_a_stale_read_by_revision_and_by_linearizability_search() {
        let history = sorted(&[
            done(1, 2, "p", Op::LinkCreate, 1, 10),
            done(3, 4, "p", Op::LinkUpdate, 2, 11),
            done(5, 6, "q", Op::LinkRead, 1, 10),
        ]);
        assert_eq!(check(&history).len(), 2);
    }

    #[test]
    fn checker_reports_two_link_configurations_with_the_same_revision() {
        let history =
            sorted(&[done(1, 4, "p", Op::LinkCreate, 1, 10), done(2, 5, "q", Op::LinkRead, 2, 10)]);
        assert!(check(&history).iter().any(|v| v.text.contains("revision 10 is")));
    }

    #[test]
    fn checker_reports_two_successful_creates_of_the_same_link() {
        let history = sorted(&[
            done(1, 5, "p", Op::LinkCreate, 1, 10),
            done(2, 6, "q", Op::LinkCreate, 2, 11),
        ]);
        assert_eq!(check(&history).len(), 1);
    }

    #[test]
    fn checker_lets_a_write_with_unknown_outcome_apply_late_or_never() {
        for read in [(1, 10), (2, 11)] {
            let mut history = sorted(&[done(1, 2, "p", Op::LinkCreate, 1, 10)]);
            history.push(event(3, Kind::Invoke, "p", Op::LinkUpdate, "x", json!({"value": 2})));
            history.push(event(4, Kind::Info, "p", Op::LinkUpdate, "x", json!(null)));
            history.extend(done(5, 6, "q", Op::LinkRead, read.0, read.1));
            assert_eq!(check(&history), []);
        }
    }
}
