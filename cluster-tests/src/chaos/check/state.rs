//! State: after healing, each device's status and values are true on every node, at a remote that
//! stores them, and as the last message that a subscriber has received.

use std::collections::BTreeMap;

use serde_json::json;
use spanmq_test_checks::state::{Truth, Value, View, false_complete};

use super::windows::{Window, windows};
use super::{Exemption, Violation};
use crate::chaos::history::{Ending, Event, Op, Outcome, operations};
use crate::chaos::plan::{Fault, Feature, LinkFault, MOVER, Plan};

pub(super) fn check(history: &[Event], plan: &Plan) -> Vec<Violation> {
    let (views, faults) = (views(history, plan), windows(history));
    let (is_complete, mut found) = (is_sync_complete(history), Vec::new());
    for (topic, (at_us, truth)) in truths(history, plan) {
        // The views of cluster `a` come first, so a remote is blamed only if `a` is right.
        let wrong = |view: &View| {
            let violation = view.check(topic, truth, at_us)?;
            // A retained sync repairs what the link has dropped.
            let was_dropped = !view.is_local
                && !plan.has(Feature::RetainedSync)
                && faults.iter().any(|it| unlinks(it, at_us));
            Some(violation.exempt(was_dropped.then_some(Exemption::LinkDisabled)))
        };
        found.extend(views.iter().find_map(wrong));
        found.extend(false_complete(&views, topic, at_us).filter(|_| is_complete));
    }
    found
}

fn value(payload: &serde_json::Value) -> Value {
    let message = payload["s"].as_u64().map(Value::Message);
    payload["will"].as_u64().map(Value::Will).or(message).unwrap_or(Value::Nothing)
}

/// Whether the link was disabled or deleted while a message from `at_us` could be under way.
fn unlinks(window: &Window, at_us: u64) -> bool {
    matches!(window.fault, Fault::Link { what: LinkFault::Disabled | LinkFault::Recreated })
        && (window.from_us.saturating_sub(1_000_000)..=window.until_us).contains(&at_us)
}

fn is_switched_off(event: &Event) -> bool {
    event.op == Op::Disconnect && event.value["ending"] == json!(Ending::SwitchedOff)
}

/// What each topic must hold, and since when.
fn truths<'a>(history: &'a [Event], plan: &Plan) -> BTreeMap<&'a str, (u64, Truth)> {
    // A status follows a move only through retained sync.
    let follows_moves = plan.has(Feature::RetainedSync) && plan.orders_moves();
    let gone = history.iter().filter(|it| is_switched_off(it));
    let gone: BTreeMap<_, _> = gone.map(|it| (&it.proc, (it.t_us, Truth::Offline))).collect();
    let mut truths = BTreeMap::new();
    for write in
        operations(history).iter().filter(|it| it.outcome == Outcome::Ok).map(|it| it.invoke)
    {
        let is_mover = follows_moves && write.proc.starts_with(MOVER);
        let is_checked = is_mover || write.proc.starts_with("devices-");
        if write.op == Op::Write && is_checked && write.flag("retain") {
            let offline = gone.get(&write.proc).filter(|_| write.key.ends_with("/status"));
            // A device's own messages have no order across a move, so any status means online.
            let written =
                (write.t_us, Truth::AtLeast(if is_mover { 0 } else { write.number("s") }));
            truths.insert(write.key.as_str(), *offline.unwrap_or(&written));
        }
    }
    truths
}

/// The stores and subscribers, ordered by cluster.
fn views(history: &[Event], plan: &Plan) -> Vec<View> {
    // The devices disconnect after the stores were read, and their wills do not count.
    let read = history.iter().rposition(|event| event.op == Op::Retained).map_or(0, |at| at + 1);
    let mut views = BTreeMap::new();
    for event in &history[..read] {
        let cluster = event.cluster();
        let view = |name: &str, is_store| View {
            name: name.to_owned(),
            is_local: cluster == "a",
            is_store,
            values: BTreeMap::new(),
        };
        if event.op == Op::Retained && (cluster == "a" || plan.remote_retains()) {
            let stored = event.value.as_object().into_iter().flatten();
            let values = stored.map(|(topic, payload)| (topic.clone(), value(payload))).collect();
            views.insert((cluster, &event.node), View { values, ..view(&event.node, true) });
        } else if event.proc.starts_with("watcher-") {
            let watcher =
                views.entry((cluster, &event.proc)).or_insert_with(|| view(&event.proc, false));
            if event.op == Op::Seen {
                watcher.values.insert(event.key.clone(), value(&event.value));
            }
        }
    }
    views.into_values().collect()
}

/// Whether there is a retained sync, and each has last reported `complete`.
fn is_sync_complete(history: &[Event]) -> bool {
    let reports = history.iter().filter(|event| event.op == Op::RetainedSync);
    let states: BTreeMap<_, _> = reports.map(|it| (it.cluster(), &it.value["state"])).collect();
    !states.is_empty() && states.values().all(|state| *state == "complete")
}

/// Whether a subscriber has received the last will of every device that is gone.
#[must_use]
pub fn wills_have_arrived(history: &[Event]) -> bool {
    history.iter().filter(|event| is_switched_off(event)).all(|gone| {
        history.iter().any(|it| it.value["will"] == gone.value["c"] && it.value["p"] == *gone.proc)
    })
}
