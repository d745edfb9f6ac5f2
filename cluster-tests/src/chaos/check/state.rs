//! State: after healing, each device's status and values are true on every node, at a remote that
//! stores them, and as the last message that a subscriber has received.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::windows::{Window, windows};
use super::{Exemption, Promise, Symptom, Violation};
use crate::chaos::history::{Ending, Event, Op, Outcome, operations};
use crate::chaos::plan::{Fault, Feature, LinkFault, Plan};

/// What a topic must hold.
#[derive(Clone, Copy)]
enum Truth {
    /// The message with this number, which is the newest acknowledged retained one, or a later one.
    AtLeast(u64),
    /// A will, because the device is gone.
    Offline,
}

/// The value of each topic as one node stores it, or as one subscriber last received it.
struct View<'a> {
    name: &'a str,
    cluster: &'a str,
    is_store: bool,
    values: BTreeMap<&'a str, &'a Value>,
}

pub(super) fn check(history: &[Event], plan: &Plan) -> Vec<Violation> {
    let (views, faults) = (views(history, plan), windows(history));
    let mut found = Vec::new();
    for (topic, (at_us, truth)) in truths(history) {
        // The views of cluster `a` come first, so a remote is blamed only if `a` is right.
        let wrong = |view: &View<'_>| {
            let value = view.values.get(topic).copied().unwrap_or(&Value::Null);
            let symptom = symptom(truth, value, view.cluster == "a")?;
            let wanted = match truth {
                Truth::AtLeast(number) => format!("#{number} was acknowledged"),
                Truth::Offline => "the device is gone".to_owned(),
            };
            let text = format!("{} has {} on {topic}, but {wanted}", view.name, shown(value));
            // A retained sync repairs what the link has dropped.
            let was_dropped = view.cluster != "a"
                && !plan.has(Feature::RetainedSync)
                && faults.iter().any(|it| unlinks(it, at_us));
            let violation = Violation::new(Promise::State, at_us, text).symptom(symptom);
            Some(violation.exempt(was_dropped.then_some(Exemption::LinkDisabled)))
        };
        found.extend(views.iter().find_map(wrong));
        found.extend(false_complete(history, &views, topic, at_us));
    }
    found
}

fn symptom(truth: Truth, value: &Value, is_local: bool) -> Option<Symptom> {
    match (truth, value["will"].is_u64()) {
        (Truth::Offline, true) => None,
        (Truth::Offline, false) if is_local => Some(Symptom::MissingWill),
        (Truth::AtLeast(number), false) if value["s"].as_u64() >= Some(number) => None,
        (_, true) => Some(if is_local { Symptom::StaleWill } else { Symptom::RemoteStaleWill }),
        (_, false) => Some(if is_local { Symptom::StaleValue } else { Symptom::RemoteStaleValue }),
    }
}

fn shown(value: &Value) -> String {
    match (value["will"].as_u64(), value["s"].as_u64()) {
        (Some(connection), _) => format!("the will of connection {connection}"),
        (_, Some(number)) => format!("#{number}"),
        _ => "nothing".to_owned(),
    }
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
fn truths(history: &[Event]) -> BTreeMap<&str, (u64, Truth)> {
    let gone = history.iter().filter(|it| is_switched_off(it));
    let gone: BTreeMap<_, _> = gone.map(|it| (&it.proc, (it.t_us, Truth::Offline))).collect();
    let mut truths = BTreeMap::new();
    for write in
        operations(history).iter().filter(|it| it.outcome == Outcome::Ok).map(|it| it.invoke)
    {
        if write.op == Op::Write && write.proc.starts_with("devices-") && write.flag("retain") {
            let offline = gone.get(&write.proc).filter(|_| write.key.ends_with("/status"));
            let written = (write.t_us, Truth::AtLeast(write.number("s")));
            truths.insert(write.key.as_str(), *offline.unwrap_or(&written));
        }
    }
    truths
}

/// The stores and subscribers, ordered by cluster.
fn views<'a>(history: &'a [Event], plan: &Plan) -> Vec<View<'a>> {
    // The devices disconnect after the stores were read, and their wills do not count.
    let read = history.iter().rposition(|event| event.op == Op::Retained).map_or(0, |at| at + 1);
    let mut views = BTreeMap::new();
    for event in &history[..read] {
        let cluster = event.cluster();
        let view = |name, is_store| View { name, cluster, is_store, values: BTreeMap::new() };
        if event.op == Op::Retained && (cluster == "a" || plan.remote_retains()) {
            let stored = event.value.as_object().into_iter().flatten();
            let values = stored.map(|(topic, value)| (topic.as_str(), value)).collect();
            views.insert((cluster, &event.node), View { values, ..view(&event.node, true) });
        } else if event.proc.starts_with("watcher-") {
            let watcher =
                views.entry((cluster, &event.proc)).or_insert_with(|| view(&event.proc, false));
            if event.op == Op::Seen {
                watcher.values.insert(&event.key, &event.value);
            }
        }
    }
    views.into_values().collect()
}

/// Honesty: the two clusters store the same value if every retained sync reports `complete`.
fn false_complete(
    history: &[Event],
    views: &[View<'_>],
    topic: &str,
    at_us: u64,
) -> Option<Violation> {
    let stored = |cluster| {
        let store = views.iter().find(|view| view.is_store && view.cluster == cluster)?;
        Some(store.values.get(topic).copied().unwrap_or(&Value::Null))
    };
    let (here, there) = (stored("a")?, stored("b")?);
    if here == there {
        return None;
    }
    let reports = history.iter().filter(|event| event.op == Op::RetainedSync);
    let states: BTreeMap<_, _> = reports.map(|it| (it.cluster(), &it.value["state"])).collect();
    (!states.is_empty() && states.values().all(|state| *state == "complete")).then(|| {
        let (here, there) = (shown(here), shown(there));
        let text =
            format!("retained sync is complete, but {topic} is {here} in a and {there} in b");
        Violation::new(Promise::Honesty, at_us, text).symptom(Symptom::FalseComplete)
    })
}

/// Whether a subscriber has received the last will of every device that is gone.
#[must_use]
pub fn wills_have_arrived(history: &[Event]) -> bool {
    history.iter().filter(|event| is_switched_off(event)).all(|gone| {
        history.iter().any(|it| it.value["will"] == gone.value["c"] && it.value["p"] == *gone.proc)
    })
}
