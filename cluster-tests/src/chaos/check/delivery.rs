//! P1, P2, P7, P8: every acknowledged message arrives, as often as its QoS allows, and crosses at
//! most one link.

use std::collections::{HashMap, HashSet};

use super::honesty::{reported, uncounted};
use super::sessions::{Message, MessageId, Overview, Receipt, Session};
use super::{Counts, Exemption, Promise, Symptom, Violation};
use crate::chaos::history::{Event, Kind, Op, Outcome, phase};
use crate::chaos::plan::{LinkKind, Plan};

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
/// Of the messages that a session lost within this time, only the first is listed.
const LOSSES_US: u64 = 3_000_000;
/// Maximum number of other violations listed per session. The counts include all of them.
const EXAMPLES: usize = 3;

/// Checks the deliveries to all sessions. Returns the violations and the run's counters.
pub(super) fn check(history: &[Event], plan: &Plan) -> (Vec<Violation>, Counts) {
    let overview = Overview::of(history);
    let mut counts = outcomes(history, &overview);
    let mut found = Vec::new();
    for (name, session) in &overview.sessions {
        let shared = session.subscriptions.iter().any(|s| s.filter.starts_with("$share/"));
        if !shared {
            found.extend(lost((name, session), &overview, (history, plan), &mut counts));
        }
        found.extend(repeated(name, session, &overview, plan, &mut counts));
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
    (name, session): (&str, &Session<'_>),
    overview: &Overview<'_>,
    (history, plan): (&[Event], &Plan),
    counts: &mut Counts,
) -> Vec<Violation> {
    if !session.persistent {
        return Vec::new();
    }
    // A remote cluster learns of a subscription after its SUBACK. Delivery over the link is
    // therefore checked only from the load phase on, when all routes have been learnt.
    let linked_from = phase(history, "load").unwrap_or(0);
    let received: HashSet<MessageId<'_>> = session.receipts.iter().map(Receipt::id).collect();
    let missing = |(id, message): &(&MessageId<'_>, &Message<'_>)| {
        let local = origin(message) == session.cluster;
        let crosses = crosses(message.topic()) && message.operation.start_us() >= linked_from;
        // Skip publishes that clear a retained value: their empty payload cannot identify them.
        message.acknowledged()
            && !message.operation.invoke.flag("clear")
            && (local || crosses)
            && session.wanted(message).is_some_and(|s| s.qos > 0)
            && !received.contains(*id)
    };
    let mut missing: Vec<_> = overview.messages.iter().filter(missing).collect();
    let was_unlinked = |message: &Message<'_>| {
        let (begun, ended) = (message.operation.start_us(), message.operation.end_us());
        let must_keep = |it| plan.link == LinkKind::Cluster && it == Some(origin(message));
        origin(message) != session.cluster
            && (overview.unlinked.iter()).any(|(from, until, keeper)| {
                begun <= *until && *from <= ended && !must_keep(*keeper)
            })
    };
    let from_a = missing
        .iter()
        .filter(|(_, it)| origin(it) == "a" && session.cluster == "b" && !was_unlinked(it));
    let from_a = Vec::from_iter(from_a.map(|(_, it)| it.operation.invoke));
    let unreported = uncounted(name, &from_a, reported(history, "b"));
    counts.lost += missing.iter().filter(|(_, message)| !was_unlinked(message)).count() as u64;
    let total = missing.len();
    let kind = |it: &Message<'_>| (origin(it) == session.cluster, was_unlinked(it));
    missing.sort_by_key(|(_, it)| (kind(it), it.operation.start_us()));
    missing.dedup_by_key(|(_, it)| (kind(it), it.operation.start_us() / LOSSES_US));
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
        let exemption = was_unlinked(message).then_some(Exemption::LinkDisabled);
        Violation::new(promise, acknowledged, text).symptom(Symptom::Lost).exempt(exemption)
    };
    missing.into_iter().map(to_violation).chain(unreported).collect()
}

/// Finds forbidden duplicates. QoS 2 must never arrive twice within a session epoch, and QoS 1 only
/// around a disconnect that explains it.
fn repeated(
    name: &str,
    session: &Session<'_>,
    overview: &Overview<'_>,
    plan: &Plan,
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
        let (first, again) = (earlier.event.t_us, receipt.event.t_us);
        let duplicate = Duplicate { session, overview, message, first, again };
        let promise = match qos {
            2 if local && earlier.epoch == receipt.epoch => Promise::P2,
            // QoS 0 is never resent, so it looped or took two paths.
            0 if local => Promise::P8,
            _ if qos > 0 && duplicate.was_resent_by_mqtt() => continue,
            _ if local => Promise::P1,
            _ => Promise::P7,
        };
        let ((publisher, number), topic) = (receipt.id(), message.topic());
        let text = format!(
            "{name} got {publisher}#{number} on {topic} twice (QoS {qos}), at {} and {} ms",
            first / 1_000,
            again / 1_000
        );
        let violation = Violation::new(promise, again, text).symptom(Symptom::Duplicate);
        found.push(violation.exempt(duplicate.exemption(qos, plan)));
    }
    found
}

/// A message that a session received at the time `first`, and `again` later.
struct Duplicate<'a> {
    session: &'a Session<'a>,
    overview: &'a Overview<'a>,
    message: &'a Message<'a>,
    first: u64,
    again: u64,
}

impl Duplicate<'_> {
    /// Whether the subscriber or the publisher disconnected when an acknowledgement may have been
    /// under way. MQTT then requires the message to be sent again.
    fn was_resent_by_mqtt(&self) -> bool {
        let Self { session, overview, message, first, again } = *self;
        let unacknowledged = |at: &u64| (first..=again.min(first + AROUND_US)).contains(at);
        let repeated = |at: &u64| (message.operation.start_us()..=again).contains(at);
        let publisher = overview.sessions.get(message.operation.invoke.proc.as_str());
        session.disconnects.iter().any(unacknowledged)
            || publisher.is_some_and(|it| it.disconnects.iter().any(repeated))
    }

    /// Whether the publisher's home was adopted while the message was unacknowledged. Without a
    /// copy of its packet IDs, the new node takes the resent message for a new one (decision 6).
    fn was_resent_after_adoption(&self) -> bool {
        let operation = &self.message.operation;
        let unacknowledged = operation.start_us()..=operation.end_us().min(self.again);
        let publisher = self.overview.sessions.get(operation.invoke.proc.as_str());
        publisher.is_some_and(|it| it.adoptions.iter().any(|at| unacknowledged.contains(at)))
    }

    /// Whether the message is a retained value, and an older value or deletion of its topic arrived
    /// in between.
    fn corrects_older_value(&self) -> bool {
        let Self { session, overview, message, first, again } = *self;
        let is_retained = |it: &Message<'_>| it.operation.invoke.flag("retain");
        // A node dates the writes that may have waited in it earlier, and refuses those that are then too old.
        let was_superseded =
            |it: &Message<'_>| it.operation.end.is_some_and(|end| end.number("code") == 0x83);
        // A write is dated when its node reads it. Of two clients, the one that sent first can be
        // read last, unless it was acknowledged before the other sent. QoS 0 never is.
        let may_be_dated_earlier = |it: &Message<'_>| {
            let (other, own) = (&it.operation, &message.operation);
            let is_concurrent = other.invoke.proc != own.invoke.proc
                && (message.qos == 0 || own.end.is_some_and(|end| other.start_us() < end.t_us));
            other.start_us() < own.start_us() || is_concurrent
        };
        let is_older_value = |it: &Message<'_>| {
            is_retained(it)
                && it.topic() == message.topic()
                && (may_be_dated_earlier(it) || was_superseded(it))
        };
        // A deletion carries no number, so it counts only if every one that it can be is older.
        let is_older_deletion = |arrival: &Event| {
            let candidates: Vec<_> = (overview.messages.values())
                .filter(|it| it.topic() == arrival.key && it.operation.invoke.flag("clear"))
                .filter(|it| it.operation.start_us() <= arrival.t_us)
                .collect();
            !candidates.is_empty() && candidates.into_iter().all(is_older_value)
        };
        let is_between = |event: &Event| (first..again).contains(&event.t_us);
        let values = session.receipts.iter().filter(|it| is_between(it.event));
        is_retained(message)
            && (values.filter_map(|it| overview.messages.get(&it.id())).any(is_older_value)
                || session.deletions.iter().any(|it| is_between(it) && is_older_deletion(it)))
    }

    fn exemption(&self, qos: u64, plan: &Plan) -> Option<Exemption> {
        let Self { session, overview, message, first, again } = *self;
        let (begun, crossed) = (message.operation.start_us(), origin(message) != session.cluster);
        let overlaps = |faults: &[(u64, u64)], since: u64| {
            faults.iter().any(|(from, until)| *from <= again && since <= *until)
        };
        let crashed = overlaps(&overview.restarts, first.saturating_sub(AROUND_RESTART_US));
        let was_taken_over =
            session.takeovers.iter().any(|at| *at + TAKE_OVER_US >= begun && *at <= again);
        // Count a move as starting `OBSERVED_US` earlier, because it is recorded with that delay.
        let unconfirmed_until = if crossed { first } else { message.operation.end_us() };
        let moved = overview.moves.iter().any(|(cluster, from, until)| {
            *cluster == session.cluster
                && begun <= *until
                && from.saturating_sub(OBSERVED_US) <= unconfirmed_until
        });
        // A fault in either cluster can make a link reconnect, and resend its in-flight messages.
        // It may have reconnected before the first copy arrived, if that was held up on its way.
        let link_broke = overlaps(&overview.dials, begun)
            && overview.faults.iter().any(|(from, until)| {
                *from <= again
                    && first.saturating_add(IN_FLIGHT_US) >= *from
                    && first <= until.saturating_add(AROUND_US)
            });
        // The messages of an MQTT link first cross to the node that has its connection.
        let relay_broke = origin(message) == "a"
            && plan.link.session_cluster() == Some("b")
            && plan.nodes > 1
            && overview.peer_cuts.iter().any(|(from, until)| {
                (begun..=again).contains(from) || (*from..=*until).contains(&first)
            });
        // A link carries QoS 2 as QoS 1.
        match if crossed { qos.min(1) } else { qos } {
            _ if crossed && (link_broke || relay_broke) => Some(Exemption::LinkAtLeastOnce),
            1 if crashed => Some(Exemption::Qos1AfterCrash),
            1 if moved || was_taken_over || overlaps(&overview.disks, first) => {
                Some(Exemption::Qos1Resent)
            }
            2 if !plan.has_copies(session.cluster)
                && (crashed || was_taken_over || self.was_resent_after_adoption()) =>
            {
                Some(Exemption::DuplicateWithoutCopies)
            }
            _ if self.corrects_older_value() => Some(Exemption::NewestValueAgain),
            _ => None,
        }
    }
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
            Violation::new(Promise::P1, message.operation.end_us(), text).symptom(Symptom::Lost)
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
