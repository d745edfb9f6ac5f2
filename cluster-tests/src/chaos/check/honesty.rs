//! Honesty: messages that are given up are counted, and `/readyz` and `running` are true.

use std::collections::BTreeMap;

use spanmq_test_checks::honesty;

use super::windows::windows;
use super::{Promise, Symptom, Violation};
use crate::chaos::history::{Event, Op, Usage, phase, usages};
use crate::chaos::plan::Fault;

/// How long a node may report itself as ready while it admits no client and has no alarm.
/// `/readyz` fails five seconds after the quorum is lost, which the node notices when its lease ends.
const READY_LAG_US: u64 = 12_000_000;
/// A counter that has changed within this time is still rising.
const RISING_US: u64 = 2_000_000;

pub(super) fn check(history: &[Event]) -> Vec<Violation> {
    [false_ready(history), false_running(history)].into_iter().flatten().collect()
}

fn false_ready(history: &[Event]) -> Option<Violation> {
    let mut since = BTreeMap::new();
    history.iter().filter(|event| event.op == Op::Readiness).find_map(|event| {
        if !event.flag("ready") || event.flag("admits") || event.flag("has_alarm") {
            since.remove(&event.node);
            return None;
        }
        // A node is not sampled while it restarts, so each process begins anew.
        let now = (event.number("pid"), event.t_us);
        let first = since.entry(&event.node).or_insert(now);
        if first.0 != now.0 {
            *first = now;
        }
        let from = first.1;
        (event.t_us - from > READY_LAG_US).then(|| {
            let seconds = (event.t_us - from) / 1_000_000;
            let text =
                format!("{} is ready, but has admitted no client for {seconds} s", event.node);
            Violation::new(Promise::Honesty, from, text).symptom(Symptom::FalseReady)
        })
    })
}

fn false_running(history: &[Event]) -> Option<Violation> {
    let mut outages = windows(history);
    outages.retain(|it| matches!(it.fault, Fault::Outage { .. }));
    let outages = Vec::from_iter(outages.iter().map(|it| it.from_us..it.until_us));
    usages(history).iter().find_map(|(event, usage)| {
        let (link, _) = usage.links.iter().find(|(_, link)| link.is_running)?;
        honesty::false_running(link, event.t_us, &outages)
    })
}

/// The sum of a counter over all node processes of the run. It has no upper limit if a process ended
/// while its counter was rising, because the last value is then unknown.
pub(super) fn counted(history: &[Event], counter: impl Fn(&Usage) -> Option<u64>) -> u64 {
    let mut processes = BTreeMap::new();
    for (event, usage) in usages(history) {
        let (count, rose_at, seen_at) = processes.entry(usage.pid).or_insert((0, 0, 0));
        if let Some(higher) = counter(&usage).filter(|now| now > count) {
            (*count, *rose_at) = (higher, event.t_us);
        }
        *seen_at = event.t_us;
    }
    let healed_at = phase(history, "heal").unwrap_or(0);
    let counts = processes.into_values().map(|(count, rose_at, seen_at)| {
        let was_cut_short = count > 0 && seen_at < healed_at && seen_at - rose_at < RISING_US;
        if was_cut_short { u64::MAX } else { count }
    });
    counts.fold(0, u64::saturating_add)
}

/// The messages that `link` is reported to have given up: the lower of the metrics' count and that of
/// `link show`. The latter has only running processes, so it counts only if no node has restarted.
pub(super) fn reported(history: &[Event], link: &str) -> u64 {
    let (mut pids, mut has_restarted) = (BTreeMap::new(), false);
    let (mut last, mut shown) = (0, 0);
    for (event, usage) in usages(history) {
        has_restarted |= pids.insert(&event.node, usage.pid).is_some_and(|it| it != usage.pid);
        if let Some(now) = usage.links.get(link).and_then(|it| it.shown_dropped) {
            // The count begins anew when the link is recreated.
            shown += now.saturating_sub(std::mem::replace(&mut last, now));
        }
    }
    let has_lost_node =
        windows(history).iter().any(|it| it.fault.kills() || it.fault.changes_members());
    let in_metrics = counted(history, |usage| Some(usage.links.get(link)?.given_up));
    if has_restarted || has_lost_node { in_metrics } else { in_metrics.min(shown) }
}

/// Reports it if more messages are `missing` at `receiver` than the nodes have `counted`.
pub(super) fn uncounted(receiver: &str, missing: &[&Event], counted: u64) -> Option<Violation> {
    honesty::uncounted(receiver, &Vec::from_iter(missing.iter().map(|it| it.t_us)), counted)
}
