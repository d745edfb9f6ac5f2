//! Calm: every disconnect of a device and every will has a cause in the plan, pings are answered,
//! and every device is connected in the end.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize as _;

use super::windows::{Window, windows};
use super::{Promise, Symptom, Violation};
use crate::chaos::history::{Ending, Event, Kind, Op, phase};
use crate::chaos::plan::{Departure, Fault, Feature, Plan};

/// A device notices a closed connection within this time after its will was published.
const NOTICED_US: u64 = 2_000_000;

/// Whether `fault` can end a device's connection, and can start the balancer.
fn disconnects(fault: &Fault) -> bool {
    fault.stops_nodes() || fault.cuts_clients() || fault.cuts_peers() || fault.changes_members()
}

/// Whether `fault` can end a connection in a way that calls for the will of a session that resumes.
fn is_failure(fault: &Fault) -> bool {
    let is_planned = matches!(
        fault,
        Fault::Restart { .. } | Fault::Grow | Fault::Shrink { how: Departure::Leaves }
    );
    disconnects(fault) && !is_planned
}

fn ending(event: &Event) -> Option<Ending> {
    Ending::deserialize(&event.value["ending"]).ok().filter(|_| event.op == Op::Disconnect)
}

pub(super) fn check(history: &[Event], plan: &Plan) -> Vec<Violation> {
    // All devices disconnect at the end, which the last health sample precedes.
    let end = history.iter().rposition(|event| event.op == Op::Health).unwrap_or(history.len());
    let (faults, is_finished) = (windows(history), phase(history, "done").is_some());
    let mut devices: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
    for event in &history[..end] {
        let is_will = event.op == Op::Seen && event.value["will"].is_u64();
        let name =
            if is_will { event.value["p"].as_str().unwrap_or_default() } else { &event.proc };
        if name.starts_with("devices-") {
            devices.entry(name).or_default().push(event);
        }
    }
    let mut found = Vec::new();
    for (name, events) in devices {
        found.extend(needless_disconnects(name, &events, &faults, plan));
        found.extend(false_wills(name, &events, &faults, plan));
        found.extend(locked_out(name, &events).filter(|_| is_finished));
    }
    found
}

fn needless_disconnects(
    name: &str,
    events: &[&Event],
    faults: &[Window],
    plan: &Plan,
) -> Vec<Violation> {
    let is_persistent = plan.devices_resume() || plan.has(Feature::CleanStart);
    let (mut moves, mut found) = (0, Vec::new());
    for event in events {
        let (at, node) = (event.t_us, &event.node);
        let mut active = faults.iter().filter(|it| it.affects(at, at)).map(|it| &it.fault);
        let (symptom, text) = match ending(event) {
            Some(Ending::Closed) if !active.any(disconnects) => {
                // Each earlier fault may start one balancing, which moves a session once.
                let balancings =
                    faults.iter().filter(|it| it.from_us < at && disconnects(&it.fault));
                moves += 1;
                if is_persistent && moves <= balancings.count() {
                    continue;
                }
                (Symptom::Disconnected, format!("{node} disconnected {name} without a cause"))
            }
            // A node answers pings by itself, so a cut between nodes is no cause.
            Some(Ending::PingTimeout) if !active.any(|it| is_failure(it) && !it.cuts_peers()) => {
                (Symptom::UnansweredPing, format!("{node} did not answer a ping of {name}"))
            }
            _ => continue,
        };
        found.push(Violation::new(Promise::Calm, at, text).symptom(symptom));
    }
    found
}

fn false_wills(name: &str, events: &[&Event], faults: &[Window], plan: &Plan) -> Vec<Violation> {
    let mut judged = BTreeSet::new();
    let judge = |will: &&Event| {
        let connection = will.value["will"].as_u64().filter(|it| judged.insert(*it))?;
        // The device gave up a connection that has no events before its CONNACK came.
        let last = events.iter().rfind(|event| event.number("c") == connection)?;
        let (at, why) = match ending(last).filter(|_| last.t_us <= will.t_us + NOTICED_US) {
            None => (will.t_us, "it was connected"),
            Some(Ending::Closed) if plan.devices_resume() => (last.t_us, "nothing had failed"),
            Some(_) => return None,
        };
        let text = format!("the will of {name} was published, although {why}");
        // A kill ends connections at once, and not after its node is back.
        let mut failures =
            faults.iter().filter(|it| is_failure(&it.fault) && it.affects(at, will.t_us));
        let has_cause = failures.any(|it| !it.fault.kills() || at <= it.until_us);
        (!has_cause).then(|| Violation::new(Promise::Calm, at, text).symptom(Symptom::FalseWill))
    };
    events.iter().filter_map(judge).collect()
}

/// Recovery: reports a device whose last attempts to connect have all failed.
fn locked_out(name: &str, events: &[&Event]) -> Option<Violation> {
    let attempts = events.iter().rev().filter(|it| it.op == Op::Connect && it.kind != Kind::Invoke);
    let failed: Vec<_> = attempts.take_while(|attempt| attempt.kind != Kind::Ok).collect();
    let text = format!("{name} is not let in, after {} attempts", failed.len());
    // One or two can fail while a home moves.
    let first = failed.last().filter(|_| failed.len() > 2)?;
    Some(Violation::new(Promise::Recovery, first.t_us, text).symptom(Symptom::Disconnected))
}
