//! P1, P2, P7, P8: every acknowledged message arrives, as often as its QoS allows, and crosses at
//! most one link.

use std::collections::{HashMap, HashSet};

use super::sessions::{Message, MessageId, Overview, Receipt, Session};
use super::{Counts, Promise, Violation};
use crate::chaos::history::{Event, Kind, Op, Outcome, phase};

/// Maximum time between a first delivery and the disconnect or fault that explains its duplicate.
const AROUND_US: u64 = 20_000_000;
/// A message delivered up to this long before a node died may still have been in flight.
const AROUND_RESTART_US: u64 = 2_000_000;
/// Maximum delay between a delivery and its acknowledgement over a link. A message delivered longer
/// than this before a fault was not in flight when the connection broke.
const IN_FLIGHT_US: u64 = 4_000_000;
/// How long after a takeover both the old and the new owner of a session may receive messages for
/// it. This is the time that stale routes may last (P5).
const TAKE_OVER_US: u64 = 15_000_000;
/// Maximum age of a node's state sample by the time the observer records it.
const OBSERVED_US: u64 = 200_000;
/// The PUBACK reason code "No matching subscribers" (MQTT 5.0 §3.4.2.1).
const NO_MATCHING_SUBSCRIBERS: u64 = 0x10;
/// Maximum number of violations listed per session. The counts include all of them.
const EXAMPLES: usize = 3;

/// Checks the deliveries to all sessions. Returns the violations and the run's counters.
pub(super) fn check(history: &[Event]) -> (Vec<Violation>, Counts) {
    let overview = Overview::of(history);
    let mut counts = outcomes(history, &overview);
    let mut found = Vec::new();
    // A remote cluster learns of a subscription after its SUBACK. Delivery over the link is
    // therefore checked only from the load phase on, when all routes have been learnt.
    let linked_from = phase(history, "load").unwrap_or(0);
    for (name, session) in &overview.sessions {
        let shared = session.subscriptions.iter().any(|s| s.filter.starts_with("$share/"));
        if !shared {
            found.extend(lost(name, session, &overview, linked_from, &mut counts));
        }
        found.extend(repeated(name, session, &overview, &mut counts));
        found.extend(phantoms(name, session, &overview));
        let gone = session.forgotten.iter();
        found.extend(gone.map(|at| {
            Violation::new(Promise::P1, *at, format!("the broker forgot the session of {name}"))
        }));
    }
    found.extend(groups(&overview, &mut counts));
    found.extend(unmatched(&overview));
    (found, counts)
}

fn outcomes(history: &[Event], overview: &Overview<'_>) -> Counts {
    let mut counts = Counts::default();
    for operation in crate::chaos::history::operations(history) {
        match operation.outcome {
            Outcome::Ok => counts.ok += 1,
            Outcome::Fail => counts.refused += 1,
            Outcome::Unknown => counts.unknown += 1,
        }
    }
    counts.deliveries = overview.sessions.values().map(|s| s.receipts.len() as u64).sum();
    counts
}

/// The cluster in which the message was published.
fn origin<'a>(message: &Message<'a>) -> &'a str {
    message.operation.invoke.cluster()
}

/// Whether `topic` belongs to the `link` workload, whose messages must cross the link.
pub(super) fn crosses(topic: &str) -> bool {
    topic.split('/').any(|level| level == "x")
}

fn lost(
    name: &str,
    session: &Session<'_>,
    overview: &Overview<'_>,
    linked_from: u64,
    counts: &mut Counts,
) -> Vec<Violation> {
    if !session.persistent {
        return Vec::new();
    }
    let received: HashSet<MessageId<'_>> = session.receipts.iter().map(Receipt::id).collect();
    let missing = |(id, message): &(&MessageId<'_>, &Message<'_>)| {
        let local = origin(message) == session.cluster;
        let (begun, ended) = (message.operation.start_us(), message.operation.end_us());
        let unlinked = |(from, until): &(u64, u64)| begun <= *until && *from <= ended;
        let crosses = crosses(message.topic())
            && begun >= linked_from
            && !overview.unlinked.iter().any(unlinked);
        // Skip publishes that clear a retained value: their empty payload cannot identify them.
        message.acknowledged()
            && !message.operation.invoke.flag("clear")
            && (local || crosses)
            && session.wanted(message).is_some_and(|s| s.qos > 0)
            && !received.contains(*id)
    };
    let mut missing: Vec<_> = overview.messages.iter().filter(missing).collect();
    counts.lost += missing.len() as u64;
    missing.sort_by_key(|(_, message)| message.operation.start_us());
    let total = missing.len();
    let to_violation = |(id, message): (&MessageId<'_>, &Message<'_>)| {
        let local = origin(message) == session.cluster;
        let promise = if local { Promise::P1 } else { Promise::P7 };
        let operation = &message.operation;
        let acknowledged = operation.end.map_or(0, |end| end.t_us);
        let text = format!(
            "lost: {name} never got {}#{} on {} (QoS {}, through {}, acknowledged at {} ms); {total} in all",
            id.0,
            id.1,
            message.topic(),
            message.qos,
            operation.invoke.node,
            acknowledged / 1_000,
        );
        Violation::new(promise, acknowledged, text)
    };
    missing.into_iter().take(EXAMPLES).map(to_violation).collect()
}

/// Finds forbidden duplicates. QoS 2 must never arrive twice within a session epoch, and QoS 1 only
/// around a disconnect that explains it.
fn repeated(
    name: &str,
    session: &Session<'_>,
    overview: &Overview<'_>,
    counts: &mut Counts,
) -> Vec<Violation> {
    let mut first: HashMap<MessageId<'_>, Receipt<'_>> = HashMap::new();
    let mut found = Vec::new();
    for receipt in &session.receipts {
        let Some(earlier) = first.get(&receipt.id()).copied() else {
            first.insert(receipt.id(), *receipt);
            continue;
        };
        counts.duplicates += 1;
        let Some(message) = overview.messages.get(&receipt.id()) else { continue };
        let local = origin(message) == session.cluster;
        let qos = receipt.event.number("qos").min(message.qos);
        let at = receipt.event.t_us;
        let id = receipt.id();
        let across = circumstance(session, overview, message, earlier.event.t_us, at);
        let what = format!(
            "{name} got {}#{} on {} twice (QoS {qos}), at {} and {} ms{across}",
            id.0,
            id.1,
            message.topic(),
            earlier.event.t_us / 1_000,
            at / 1_000
        );
        if qos == 2 && local && earlier.epoch == receipt.epoch {
            found.push(Violation::new(Promise::P2, at, what));
        } else if qos == 0 && local {
            // Report a violation: QoS 0 is never resent, so it looped or took two paths.
            found.push(Violation::new(Promise::P8, at, what));
        } else if !explained(earlier.event.t_us, at, session, message, overview) {
            let promise = if local { Promise::P1 } else { Promise::P7 };
            found.push(Violation::new(promise, at, format!("{what}, without a disconnect")));
        }
    }
    found
}

/// Names the event that may have caused a duplicate, such as a takeover or a restart. The text is
/// appended to the violation, so that a run's list of tolerated violations can match it.
fn circumstance(
    session: &Session<'_>,
    overview: &Overview<'_>,
    message: &Message<'_>,
    first: u64,
    again: u64,
) -> &'static str {
    let begun = message.operation.start_us();
    let publisher = overview.sessions.get(message.operation.invoke.proc.as_str());
    let mut lost = publisher.map(|p| &p.disconnects[..]).unwrap_or_default().iter();
    let taken = |at: &u64| *at + TAKE_OVER_US >= begun && *at <= again;
    let died = |(from, until): &(u64, u64)| {
        *from <= again && first.saturating_sub(AROUND_RESTART_US) <= *until
    };
    // Whether the publish was still unacknowledged while a home moved. Count the move as starting
    // `OBSERVED_US` earlier, because the test records it with that much delay.
    let was_open = |(cluster, from, until): &(&str, u64, u64)| {
        *cluster == session.cluster
            && begun <= *until
            && from.saturating_sub(OBSERVED_US) <= message.operation.end_us()
    };
    if session.takeovers.iter().any(taken) {
        ", after a take-over from an owner out of reach"
    } else if overview.restarts.iter().any(died) {
        ", across the restart of a node"
    } else if lost.any(|at| (begun..=again).contains(at))
        && session.reconnected_between(begun, again)
    {
        ", repeated by its publisher to a session that had come back"
    } else if overview.moves.iter().any(was_open) {
        ", unanswered while a home moved"
    } else {
        ""
    }
}

fn explained(
    first: u64,
    again: u64,
    session: &Session<'_>,
    message: &Message<'_>,
    overview: &Overview<'_>,
) -> bool {
    // Allow a duplicate if the subscriber disconnected soon after the first delivery, because its
    // acknowledgement may have been lost.
    let unacknowledged = |at: &u64| (first..=again.min(first + AROUND_US)).contains(at);
    let repeated = |at: &u64| (message.operation.start_us()..=again).contains(at);
    let publisher = message.operation.invoke.proc.as_str();
    let lost = overview.sessions.get(publisher).map(|s| &s.disconnects[..]).unwrap_or_default();
    let crossed = message.operation.invoke.cluster() != session.cluster;
    // Allow a duplicate over a link around a fault in either cluster, because the link then
    // reconnects and resends its in-flight messages.
    let hit = |(from, until): &(u64, u64)| {
        *from <= again
            && first.saturating_add(IN_FLIGHT_US) >= *from
            && first <= until.saturating_add(AROUND_US)
    };
    // Allow a duplicate around a disk fault, because the node retries messages that it failed to
    // store.
    let refused = |(from, until): &(u64, u64)| {
        *from <= again && first <= *until && message.operation.start_us() <= *until
    };
    (crossed && overview.faults.iter().any(hit))
        || overview.disks.iter().any(refused)
        || session.disconnects.iter().any(unacknowledged)
        || lost.iter().any(repeated)
}

fn phantoms(name: &str, session: &Session<'_>, overview: &Overview<'_>) -> Vec<Violation> {
    let unknown = session.receipts.iter().filter(|r| !overview.messages.contains_key(&r.id()));
    let to_violation = |receipt: &Receipt<'_>| {
        let (publisher, number) = receipt.id();
        let text = format!("phantom: {name} got {publisher}#{number}, which nobody sent");
        Violation::new(Promise::P1, receipt.event.t_us, text)
    };
    unknown.take(EXAMPLES).map(to_violation).collect()
}

/// Checks that at least one member of each shared group received every acknowledged message.
fn groups(overview: &Overview<'_>, counts: &mut Counts) -> Vec<Violation> {
    let mut groups: HashMap<(&str, &str), Vec<&Session<'_>>> = HashMap::new();
    for session in overview.sessions.values() {
        for subscription in &session.subscriptions {
            if subscription.filter.starts_with("$share/") {
                groups.entry((session.cluster, subscription.filter)).or_default().push(session);
            }
        }
    }
    let mut found = Vec::new();
    for ((cluster, group), members) in groups {
        let filter = group.splitn(3, '/').nth(2).unwrap_or_default();
        let persistent = members.iter().all(|member| member.persistent);
        let begun = members.iter().flat_map(|m| m.subscriptions.iter().map(|s| s.from_us)).max();
        let got: HashSet<MessageId<'_>> =
            members.iter().flat_map(|m| m.receipts.iter().map(Receipt::id)).collect();
        let mut missing: Vec<_> = overview
            .messages
            .iter()
            .filter(|(id, message)| {
                message.acknowledged()
                    && persistent
                    && origin(message) == cluster
                    && Some(message.operation.start_us()) >= begun
                    && super::matches(filter, message.topic())
                    && !got.contains(*id)
            })
            .collect();
        counts.lost += missing.len() as u64;
        missing.sort_by_key(|(_, message)| message.operation.start_us());
        found.extend(missing.iter().take(EXAMPLES).map(|(id, message)| {
            let text = format!("lost: no member of {group} ever got {}#{}", id.0, id.1);
            Violation::new(Promise::P1, message.operation.end_us(), text)
        }));
    }
    found
}

/// Finds publishes answered with "no matching subscribers" although a matching subscription was
/// certainly active.
fn unmatched(overview: &Overview<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for ((publisher, number), message) in &overview.messages {
        let end = message.operation.end.filter(|end| end.kind == Kind::Ok && end.op == Op::Publish);
        let Some(end) = end.filter(|end| end.number("code") == NO_MATCHING_SUBSCRIBERS) else {
            continue;
        };
        let certain = overview.sessions.iter().find(|(_, session)| {
            session.persistent
                && session.cluster == origin(message)
                && session.wanted(message).is_some()
        });
        if let Some((name, _)) = certain {
            let text = format!(
                "{publisher}#{number} through {} was answered \"no matching subscribers\", but {name} was subscribed",
                end.node
            );
            found.push(Violation::new(Promise::P1, end.t_us, text));
        }
    }
    found.sort_by_key(|violation| violation.at_us);
    found.truncate(EXAMPLES);
    found
}
