//! P1 and P7 for the queues that a plan can fill: those of absent consumers, and the buffers of the
//! links to HTTP and Kafka. Every acknowledged message arrives, unless a small queue has dropped and
//! counted it.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::honesty::{counted, reported, uncounted};
use super::sessions::MessageId;
use super::windows::is_overtaken_at_repair;
use super::{Exemption, Promise, Symptom, Violation};
use crate::chaos::history::{Event, Op, Outcome, operations, phase};
use crate::chaos::plan::{Feature, Plan};

/// Missing messages that are further apart than this are reported separately.
const GAP_US: u64 = 5_000_000;

fn id(arrival: &Event) -> MessageId<'_> {
    (arrival.value["p"].as_str().unwrap_or_default(), arrival.number("s"))
}

pub(super) fn check(history: &[Event], plan: &Plan) -> Vec<Violation> {
    let absent = missing(history, "backlog/", "backlog-s");
    let dropped = counted(history, |usage| Some(usage.queue_drops));
    let allowed = if plan.has(Feature::SmallQueues) { dropped } else { 0 };
    let mut found = lost(Promise::P1, "the consumers", &absent, allowed);
    found.extend(uncounted("the consumers", &absent, dropped));
    for sink in plan.sinks() {
        let absent = missing(history, if sink == "http" { "sink/" } else { "sink/small/" }, sink);
        let overflowed = counted(history, |usage| Some(usage.links.get(sink)?.overflowed));
        let can_overflow = plan.has(Feature::SmallBuffer) && plan.has(Feature::LargeMessages);
        found.extend(lost(Promise::P7, sink, &absent, if can_overflow { overflowed } else { 0 }));
        found.extend(uncounted(sink, &absent, reported(history, sink)));
        found.extend(order_and_ids(history, sink));
    }
    found
}

/// The acknowledged publishes below `topics` that no process whose name begins with `receivers` got.
pub(super) fn missing<'a>(history: &'a [Event], topics: &str, receivers: &str) -> Vec<&'a Event> {
    let arrivals = history.iter().filter(|it| it.op == Op::Seen && it.proc.starts_with(receivers));
    let (arrived, from): (HashSet<_>, _) = (arrivals.map(id).collect(), phase(history, "load"));
    let is_missing = |publish: &&Event| {
        matches!(publish.op, Op::Publish | Op::Write)
            && publish.key.starts_with(topics)
            && Some(publish.t_us) >= from
            && !arrived.contains(&(publish.proc.as_str(), publish.number("s")))
    };
    let acknowledged = operations(history).into_iter().filter(|it| it.outcome == Outcome::Ok);
    acknowledged.map(|it| it.invoke).filter(is_missing).collect()
}

fn lost(promise: Promise, receiver: &str, missing: &[&Event], allowed: u64) -> Vec<Violation> {
    let exemption = (missing.len() as u64 <= allowed).then_some(Exemption::FullQueue);
    let report = |run: &[&Event]| {
        let (count, first) = (run.len(), run[0]);
        let text = format!(
            "lost: {receiver} never got {count} messages, from {}#{} on",
            first.proc,
            first.number("s")
        );
        Violation::new(promise, run[count - 1].t_us, text).symptom(Symptom::Lost).exempt(exemption)
    };
    missing.chunk_by(|one, next| next.t_us - one.t_us < GAP_US).map(report).collect()
}

/// First deliveries keep the order of each publisher's connection, and an ID names one message.
fn order_and_ids(history: &[Event], sink: &str) -> Vec<Violation> {
    let publishes =
        operations(history).into_iter().map(|it| it.invoke).filter(|it| it.op == Op::Publish);
    let sent: HashMap<_, _> =
        publishes.map(|it| ((it.proc.as_str(), it.number("s")), it)).collect();
    let (mut ids, mut messages, mut last) = (HashMap::new(), HashMap::new(), BTreeMap::new());
    let judge = |arrival| {
        let mut exemption = None;
        let (message @ (publisher, number), key) = (id(arrival), &arrival.value["id"]);
        let publish = sent.get(&message);
        let connection = (publisher, publish.map(|it| it.number("c")));
        let (symptom, fault) = match ids.insert(message, key) {
            _ if publish.is_none() => (Symptom::Other, "which nobody sent"),
            _ if *messages.entry(key).or_insert(message) != message => {
                (Symptom::Other, "with the ID of another message")
            }
            Some(first) if first != key => (Symptom::Duplicate, "again with another ID"),
            Some(_) => return None,
            None => {
                let before = last.insert(connection, (number, arrival.t_us));
                let (_, overtaken_us) = before.filter(|(before, _)| *before > number)?;
                exemption = is_overtaken_at_repair(history, publish?.t_us, overtaken_us)
                    .then_some(Exemption::RefusedOvertaken);
                (Symptom::Reordered, "after a later message")
            }
        };
        let text = format!("{sink} got {publisher}#{number}, {fault}");
        let at_us = publish.unwrap_or(&arrival).t_us;
        Some(Violation::new(Promise::P7, at_us, text).symptom(symptom).exempt(exemption))
    };
    history.iter().filter(|it| it.op == Op::Seen && it.proc == sink).filter_map(judge).collect()
}
