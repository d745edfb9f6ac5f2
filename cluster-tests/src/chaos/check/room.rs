//! Room: with default limits, a backlog loses messages only when its node's room has ended, only if it is
//! the largest, and never unannounced. Other clients notice nothing (docs/limits.md, "Room for backlogs").

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::sessions::Overview;
use super::windows::windows;
use super::{Promise, Symptom, Violation, matches};
use crate::chaos::history::{
    Event, Kind, Op, Operation, Outcome, Usage, operations, phase, usages,
};
use crate::chaos::plan::{Holder, Room};

const QUOTA_EXCEEDED: u64 = 0x97;
/// The default `limits.memory_high_percent` of the memory.
const THRESHOLD_BYTES: u64 = Room::MEMORY_BYTES / 4 * 3;
/// A loss is counted within a second, and counters are sampled each second.
const COUNTED_US: u64 = 3_000_000;
/// A moving home closes its connections before the move is committed, and clients may notice after it.
const MOVE_US: u64 = 3_000_000;

/// Sizes are compared with this tolerance, because a node also counts headers and other sessions, and
/// holds the largest backlog just before the end.
fn nearly(bytes: u64) -> u64 {
    bytes / 10 * 9
}

/// The size of the large ones among `messages`. Those of the bystanders hardly count.
fn bytes<'a>(messages: impl IntoIterator<Item = &'a Event>) -> u64 {
    messages.into_iter().filter(|it| it.op == Op::Write).count() as u64 * Room::MESSAGE_BYTES
}

fn id(message: &Event) -> (&str, u64) {
    (&message.proc, message.number("s"))
}

/// Whether `one` entered the queues first: it was acknowledged before `other` was sent, or is before it
/// in a burst.
fn precedes(one: &Operation<'_>, other: &Operation<'_>) -> bool {
    let are_writes = [one, other].iter().all(|it| it.invoke.op == Op::Write);
    one.end_us() < other.start_us() || are_writes && id(one.invoke) < id(other.invoke)
}

fn violation(symptom: Symptom, at_us: u64, text: String) -> Violation {
    Violation::new(Promise::Room, at_us, text).symptom(symptom)
}

/// What became of the acknowledged messages for one holder, each in the order of publishing.
struct Queue<'a> {
    holder: Holder,
    kept: Vec<Operation<'a>>,
    missing: Vec<Operation<'a>>,
    /// The end of a clean subscriber's connection.
    closed: Option<&'a Event>,
    has_alarm: bool,
    fetched_us: u64,
}

impl<'a> Queue<'a> {
    /// `None` if the holder has not fetched its queue.
    fn of(holder: Holder, history: &'a [Event], sent: &[Operation<'a>]) -> Option<Self> {
        let own = |op| history.iter().filter(move |it| it.op == op && it.proc == holder.name());
        let fetched = own(Op::Fetched).next()?;
        let is_last = |it: &&Operation<'_>| {
            it.invoke.op == Op::Write && id(it.invoke).1 == fetched.number("s")
        };
        let (last, filter) = (sent.iter().find(is_last)?, holder.filter());
        let due = sent
            .iter()
            .filter(|it| matches(&filter, &it.invoke.key) && (precedes(it, last) || is_last(it)));
        let arrived: HashSet<_> = own(Op::Kept)
            .filter_map(|it| Some((it.value["p"].as_str()?, it.number("s"))))
            .collect();
        let (kept, missing) = due.cloned().partition(|it| arrived.contains(&id(it.invoke)));
        let (closed, has_alarm) = (own(Op::Closed).next(), own(Op::Alarm).next().is_some());
        Some(Self { holder, kept, missing, closed, has_alarm, fetched_us: fetched.t_us })
    }

    fn kept_bytes(&self) -> u64 {
        bytes(self.kept.iter().map(|it| it.invoke))
    }

    /// The size of a clean subscriber's queue at that time.
    fn bytes_at(&self, at_us: u64) -> u64 {
        if self.closed.map_or(self.fetched_us, |it| it.t_us) < at_us {
            return 0;
        }
        let all = self.kept.iter().chain(&self.missing);
        bytes(all.map(|it| it.invoke).filter(|it| it.t_us <= at_us))
    }
}

pub(super) fn check(history: &[Event]) -> Vec<Violation> {
    let from_us = phase(history, "load").unwrap_or(0);
    let mut sent = operations(history);
    // The deletion of a retained value is empty, so its arrival cannot be recognised.
    sent.retain(|Operation { invoke, outcome, .. }| {
        let is_queued = invoke.op == Op::Write
            || invoke.op == Op::Publish && invoke.number("qos") > 0 && !invoke.flag("clear");
        // A message of the other cluster is queued here only some time after its acknowledgement.
        let is_local = !invoke.node.starts_with("b/");
        is_queued && is_local && *outcome == Outcome::Ok && invoke.t_us >= from_us
    });
    let queues = |holders: [Holder; 2]| {
        Vec::from_iter(holders.into_iter().filter_map(|it| Queue::of(it, history, &sent)))
    };
    let (mut stored, clean) = (queues(Holder::PERSISTENT), queues(Holder::CLEAN));
    stored.extend(Queue::of(Holder::Member, history, &sent));
    let mut found = Vec::from_iter(stored.iter().flat_map(|it| of_stored(it, &stored)));
    found.extend(clean.iter().flat_map(|it| of_clean(it, &clean)));
    found.extend(disk_room(history, &stored));
    found.extend(unannounced(history, &sent, &stored, &clean));
    found.extend(bystanders(history));
    found.extend(memory(history));
    let ends = [
        ("on disk", stored.iter().any(|it| !it.missing.is_empty())),
        ("in memory", clean.iter().any(|it| it.closed.is_some())),
    ];
    for (tier, _) in ends.into_iter().filter(|(_, has_ended)| !has_ended) {
        let text = format!("the room {tier} was not seen to end, so this run proves nothing");
        found.push(violation(Symptom::RoomNeverEnded, from_us, text));
    }
    found
}

/// A persistent session loses only its oldest messages beyond its base size, and only as the largest.
fn of_stored(queue: &Queue<'_>, all: &[Queue<'_>]) -> Vec<Violation> {
    let Some(newest) = queue.missing.last() else { return Vec::new() };
    let (name, kept, mut found) = (queue.holder.name(), queue.kept_bytes(), Vec::new());
    let mut report = |symptom, text: String| {
        let text = format!("{name} lost {} messages, {text}", queue.missing.len());
        found.push(violation(symptom, newest.start_us(), text));
    };
    if kept < nearly(queue.holder.base_bytes()) {
        report(Symptom::BelowBase, format!("and kept only {kept} bytes"));
    }
    if let Some(larger) = all.iter().find(|it| kept < nearly(it.kept_bytes())) {
        let (other, size) = (larger.holder.name(), larger.kept_bytes());
        report(Symptom::NotLargest, format!("and kept {kept} bytes, but {other} kept {size}"));
    }
    if let Some(older) = queue.kept.iter().find(|it| precedes(it, newest)) {
        let (lost, older) = (id(newest.invoke), id(older.invoke));
        report(Symptom::Gap, format!("such as {lost:?}, but kept the older {older:?}"));
    }
    found
}

/// A clean subscriber gets all messages until it is disconnected, as the largest and for lack of memory.
fn of_clean(queue: &Queue<'_>, all: &[Queue<'_>]) -> Vec<Violation> {
    let (name, mut found) = (queue.holder.name(), Vec::new());
    if let Some(first) = queue.missing.first()
        && (queue.closed.is_none() || queue.kept.iter().any(|it| precedes(first, it)))
    {
        let text = format!("{name} stayed connected, but never got {:?}", id(first.invoke));
        found.push(violation(Symptom::SilentGap, first.start_us(), text));
    }
    let Some(closed) = queue.closed else { return found };
    let (size, peak) = (queue.bytes_at(closed.t_us), closed.number("peak_bytes"));
    let mut report = |symptom, text: String| {
        let text = format!("{name} was disconnected with a queue of {size} bytes, {text}");
        found.push(violation(symptom, closed.t_us, text));
    };
    if closed.number("code") != QUOTA_EXCEEDED {
        report(Symptom::SilentGap, format!("and got {} instead of 0x97", closed.value["code"]));
    }
    if let Some(larger) = all.iter().find(|it| size < nearly(it.bytes_at(closed.t_us))) {
        report(Symptom::NotLargest, format!("although {} had more", larger.holder.name()));
    }
    if size < nearly(queue.holder.base_bytes()) && peak < nearly(THRESHOLD_BYTES) {
        report(Symptom::BelowBase, format!("although its node had used only {peak}"));
    }
    let beyond = |it: &Queue<'_>| it.bytes_at(closed.t_us).saturating_sub(it.holder.base_bytes());
    let surplus: u64 = all.iter().map(beyond).sum();
    // A node nears its threshold at 85 %, and keeps three quarters of the surplus for its delivery.
    let is_near = peak + surplus / 4 * 3 >= nearly(THRESHOLD_BYTES / 100 * 85);
    if surplus < nearly(Room::MEMORY_BYTES / 4) && !is_near {
        report(Symptom::EarlyLoss, format!("although its node had used only {peak}"));
    }
    found
}

/// Nothing is lost until the room on disk is full, and what is kept in the end fills it.
fn disk_room(history: &[Event], stored: &[Queue<'_>]) -> Vec<Violation> {
    let (room, mut found) = (Room::QUEUES_BYTES, Vec::new());
    if let Some((first, _)) = usages(history).into_iter().find(|(_, it)| it.lost_when_full > 0) {
        let offered =
            bytes(history.iter().filter(|it| it.kind == Kind::Invoke && it.t_us < first.t_us));
        if offered < nearly(room) {
            let text =
                format!("{} lost messages after {offered} bytes; its room is {room}", first.node);
            found.push(violation(Symptom::EarlyLoss, first.t_us, text));
        }
    }
    // A message for both sessions is stored once.
    let kept: BTreeMap<_, _> =
        stored.iter().flat_map(|it| &it.kept).map(|it| (id(it.invoke), it.invoke)).collect();
    let kept = bytes(kept.into_values());
    let text = format!("the sessions kept {kept} bytes; their room is {room}");
    match stored.iter().find_map(|it| it.missing.last()) {
        Some(lost) if kept < nearly(room) => {
            found.push(violation(Symptom::EarlyLoss, lost.start_us(), text));
        }
        _ if nearly(kept) > room => {
            found.push(Violation::new(Promise::Bounds, 0, text).symptom(Symptom::DataFolder));
        }
        _ => {}
    }
    found
}

/// Every loss is in `spanmq_messages_lost_total`, and its holder in the alarm `messages_lost`.
fn unannounced(
    history: &[Event],
    sent: &[Operation<'_>],
    stored: &[Queue<'_>],
    clean: &[Queue<'_>],
) -> Vec<Violation> {
    let samples = usages(history);
    let counted = |counter: fn(&Usage) -> u64| {
        let mut processes = BTreeMap::new();
        for (_, usage) in &samples {
            let highest = processes.entry(usage.pid).or_insert(0);
            *highest = counter(usage).max(*highest);
        }
        processes.into_values().sum::<u64>()
    };
    // Counters end with their process. Each of its last messages may have pushed an old one out.
    let stops = windows(history);
    let is_late = |sent: &&Operation<'_>| {
        stops.iter().any(|it| sent.start_us().abs_diff(it.from_us) < COUNTED_US)
    };
    let unsampled = sent.iter().filter(is_late).count();
    let evicted = stored.iter().map(|it| it.missing.len()).sum::<usize>().saturating_sub(unsampled);
    // A disconnect is noticed late, so not all of these were in the queue.
    let queued = |it: &Queue<'_>| {
        let closed_us = it.closed.map_or(0, |closed| closed.t_us);
        it.missing.iter().filter(|it| it.end_us() < closed_us).count().div_ceil(2)
    };
    let reasons = [
        ("queue_full", evicted, counted(|it| it.lost_when_full)),
        ("disconnected", clean.iter().map(queued).sum(), counted(|it| it.lost_by_disconnect)),
    ];
    let (end_us, mut found) = (history.last().map_or(0, |it| it.t_us), Vec::new());
    for (reason, lost, counted) in reasons.into_iter().filter(|it| it.1 as u64 > it.2) {
        let text = format!("at least {lost} messages were lost as {reason}, but {counted} counted");
        found.push(violation(Symptom::UncountedLoss, end_us, text));
    }
    for queue in stored.iter().chain(clean).filter(|it| !it.missing.is_empty() && !it.has_alarm) {
        let text = format!("{} lost messages, but no alarm named it", queue.holder.name());
        found.push(violation(Symptom::NoAlarm, queue.fetched_us, text));
    }
    found
}

/// The first refusal or disconnect of each client that no fault explains. No fault explains 0x97.
fn bystanders(history: &[Event]) -> Vec<Violation> {
    let load = phase(history, "load").unwrap_or(0)..phase(history, "drain").unwrap_or(u64::MAX);
    let (faults, moves) = (windows(history), Overview::of(history).moves);
    let has_cause = |at_us: u64| {
        // A home can return to its node later than other consequences of a fault.
        let is_moving = moves
            .iter()
            .any(|(_, from, until)| *from <= at_us + MOVE_US && at_us <= until + MOVE_US);
        faults.iter().any(|it| it.affects(at_us, at_us) || is_moving && it.from_us < at_us)
    };
    let mut named = BTreeSet::new();
    let judge = |event: &Event| {
        let (symptom, what) = match (event.kind, event.op) {
            (Kind::Fail, op) => (Symptom::Refused, format!("was refused: {op:?} {}", event.value)),
            (Kind::Info, Op::Connect) => (Symptom::Refused, "got no CONNACK".to_owned()),
            (_, Op::Disconnect) if !event.flag("on_purpose") => {
                (Symptom::Disconnected, "lost its connection".to_owned())
            }
            _ => return None,
        };
        let is_excused = event.number("code") != QUOTA_EXCEEDED && has_cause(event.t_us);
        let text = format!("the bystander {} on {} {what}", event.proc, event.node);
        (!is_excused && named.insert((event.proc.clone(), symptom)))
            .then(|| violation(symptom, event.t_us, text))
    };
    history.iter().filter(|it| load.contains(&it.t_us)).filter_map(judge).collect()
}

fn memory(history: &[Event]) -> Option<Violation> {
    let limit = Room::MEMORY_BYTES;
    let (event, usage) = usages(history).into_iter().find(|(_, it)| it.memory_bytes > limit)?;
    let text =
        format!("{} has {} bytes of memory; the limit is {limit}", event.node, usage.memory_bytes);
    Some(Violation::new(Promise::Bounds, event.t_us, text).symptom(Symptom::Memory))
}
