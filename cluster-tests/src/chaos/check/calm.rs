//! Calm: every disconnect of a device and every will has a cause that touched it, pings are answered,
//! and every device is connected in the end.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize as _;

use super::windows::{Window, windows};
use super::{Promise, Symptom, Violation};
use crate::chaos::history::{Ending, Event, Kind, Op, phase};
use crate::chaos::plan::{Departure, Fault, Feature, Plan};

/// A device notices a closed connection within this time after its will was published.
const NOTICED_US: u64 = 2_000_000;

/// A session's node is taken from the samples that are this close to an event.
const SAMPLED_US: u64 = 15_000_000;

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

/// Tells which faults can have touched a connection.
struct Causes<'a> {
    faults: Vec<Window>,
    /// The samples of the nodes that serve the sessions.
    sessions: Vec<&'a Event>,
    plan: &'a Plan,
}

impl Causes<'_> {
    /// The faults between the two times that hit the node of `event`, or that of its device's session.
    fn of(&self, event: &Event, from_us: u64, until_us: u64) -> Vec<&Window> {
        let active = Vec::from_iter(self.faults.iter().filter(|it| it.affects(from_us, until_us)));
        let hit = BTreeSet::from_iter(active.iter().flat_map(|it| &it.nodes).map(String::as_str));
        let near = self.sessions.iter().filter(|it| it.t_us.abs_diff(event.t_us) <= SAMPLED_US);
        let served = Vec::from_iter(near.filter_map(|it| it.value[&event.proc].as_str()));
        // MQTT 3.1.1 learns by a disconnect that a message has not reached another node.
        let is_touched_by_all = event.flag("v3")
            || hit.len() * 2 >= self.plan.nodes
            || served.is_empty() && is_persistent(self.plan);
        let touches = |it: &&Window| {
            let hits =
                |node: &String| node == "*" || *node == event.node || served.contains(&&**node);
            is_touched_by_all
                || it.fault.changes_members()
                || it.nodes.is_empty()
                || it.nodes.iter().any(hits)
        };
        active.into_iter().filter(touches).collect()
    }
}

fn is_persistent(plan: &Plan) -> bool {
    plan.devices_resume() || plan.has(Feature::CleanStart)
}

pub(super) fn check(history: &[Event], plan: &Plan) -> Vec<Violation> {
    // All devices disconnect at the end, which the last health sample precedes.
    let end = history.iter().rposition(|event| event.op == Op::Health).unwrap_or(history.len());
    let sessions =
        history.iter().filter(|it| it.op == Op::Sessions && it.cluster() == "a").collect();
    let causes = Causes { faults: windows(history), sessions, plan };
    let is_finished = phase(history, "done").is_some();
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
        found.extend(needless_disconnects(name, &events, &causes));
        found.extend(false_wills(name, &events, &causes));
        found.extend(locked_out(name, &events).filter(|_| is_finished));
    }
    found
}

fn needless_disconnects(name: &str, events: &[&Event], causes: &Causes<'_>) -> Vec<Violation> {
    let (mut moves, mut found) = (0, Vec::new());
    for event in events.iter().filter(|it| ending(it).is_some()) {
        let (at, node) = (event.t_us, &event.node);
        let mut active = causes.of(event, at, at).into_iter().map(|it| &it.fault);
        let (symptom, text) = match ending(event) {
            Some(Ending::Closed) if !active.any(disconnects) => {
                // Each earlier fault may start one balancing, which moves a session once.
                let balancings =
                    causes.faults.iter().filter(|it| it.from_us < at && disconnects(&it.fault));
                moves += 1;
                if is_persistent(causes.plan) && moves <= balancings.count() {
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

fn false_wills(name: &str, events: &[&Event], causes: &Causes<'_>) -> Vec<Violation> {
    let mut judged = BTreeSet::new();
    let judge = |will: &&Event| {
        let connection = will.value["will"].as_u64().filter(|it| judged.insert(*it))?;
        // The device gave up a connection that has no events before its CONNACK came.
        let last = events.iter().rfind(|event| event.number("c") == connection)?;
        let (at, why) = match ending(last).filter(|_| last.t_us <= will.t_us + NOTICED_US) {
            None => (will.t_us, "it was connected"),
            Some(Ending::Closed) if causes.plan.devices_resume() => {
                (last.t_us, "nothing had failed")
            }
            Some(_) => return None,
        };
        let text = format!("the will of {name} was published, although {why}");
        // A kill ends connections at once, and not after its node is back.
        let mut failures =
            causes.of(last, at, will.t_us).into_iter().filter(|it| is_failure(&it.fault));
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
