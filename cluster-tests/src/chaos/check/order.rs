//! P3 (and the ordering part of P7): a session first receives messages in publish order, per
//! publisher's session, topic and QoS, within one session epoch. Three exemptions apply:
//! - When the home of a session without copies is adopted, the messages queued on the unreachable
//!   node arrive as one late, ordered batch. Each adoption allows one step backwards. The session
//!   may be the subscriber's, or that in which the message waited for a site or an MQTT link.
//! - QoS 0 may be reordered when a link's connection moves to another node of the receiving cluster.
//! - The messages that a link has in flight when its remote stops refusing overtake the refused ones.

use std::collections::{HashMap, HashSet};

use spanmq_test_checks::order::{Arrivals, Overtaker, Sent};

use super::sessions::{Message, Overview};
use super::windows::is_overtaken_at_repair;
use super::{Exemption, Promise, Symptom, Violation};
use crate::chaos::history::{Event, Op, dials};
use crate::chaos::plan::Plan;

/// What must stay in order: session epoch, publisher, topic and QoS, and the connection unless the order
/// outlasts it.
type Stream<'a> = (u32, &'a str, &'a str, u64, Option<u64>);

pub(super) fn check(history: &[Event], plan: &Plan) -> Vec<Violation> {
    let overview = Overview::of(history);
    let mut found = Vec::new();
    for (name, session) in &overview.sessions {
        // Skip shared groups: a message may be redelivered to another member at any time (§4.8.2).
        if session.subscriptions.iter().any(|s| s.filter.starts_with("$share/")) {
            continue;
        }
        let mut seen = HashSet::new();
        let (mut arrivals, mut steps) = (Arrivals::<Stream<'_>>::default(), HashMap::new());
        for receipt in &session.receipts {
            let Some(message) = overview.messages.get(&receipt.id()) else { continue };
            if !seen.insert(receipt.id()) {
                continue;
            }
            let (publisher, number) = receipt.id();
            let (origin, at) = (message.operation.invoke.cluster(), receipt.event.t_us);
            // Without copies, a publisher's earlier messages can wait in the spool of a dead node.
            let spans_connections = plan.has_copies(origin)
                && overview.sessions.get(publisher).is_some_and(|it| it.persistent);
            let connection = (!spans_connections).then_some(message.connection);
            let stream = (receipt.epoch, publisher, message.topic(), message.qos, connection);
            // A publisher has one message in flight, so a resent one still precedes the next.
            let connections = (message.connection, message.connection);
            let sent = Sent { number, connections, is_acknowledged: message.acknowledged() };
            let Some(Overtaker { number: before, arrived_us: before_at }) =
                arrivals.add(stream, sent, at)
            else {
                continue;
            };
            let is_overtaken =
                may_have_been_overtaken(history, message, session.cluster, before_at);
            let steps_back = steps.entry(stream).or_insert(0);
            *steps_back += usize::from(!is_overtaken);
            let local = origin == session.cluster;
            let takeovers = session.takeovers.iter().filter(|moved| **moved <= at).count();
            let mut late_batches = if plan.has_copies(session.cluster) { 0 } else { takeovers };
            if !local && plan.link.session_cluster() == Some(origin) {
                late_batches += adoptions(history, origin, at);
            }
            let is_late_batch = *steps_back <= late_batches;
            let published_us = message.operation.start_us();
            let exemption = if is_overtaken {
                Some(Exemption::LinkQos0Order)
            } else if !local && is_overtaken_at_repair(history, published_us, before_at) {
                Some(Exemption::RefusedOvertaken)
            } else {
                is_late_batch.then_some(Exemption::LateQueueAfterAdoption)
            };
            let promise = if local { Promise::P3 } else { Promise::P7 };
            let (topic, qos) = (message.topic(), message.qos);
            let text = format!(
                "order: {name} got {publisher}#{number} on {topic} (QoS {qos}) after #{before}"
            );
            let violation = Violation::new(promise, at, text).symptom(Symptom::Reordered);
            found.push(violation.exempt(exemption));
        }
    }
    found
}

/// How many homes `cluster` has adopted until `until_us`.
fn adoptions(history: &[Event], cluster: &str, until_us: u64) -> usize {
    let adoptions = history.iter().filter(|it| it.op == Op::Adopted && it.cluster() == cluster);
    adoptions.filter(|it| it.t_us.saturating_sub(it.number("within_us")) <= until_us).count()
}

/// Whether a link reconnect explains that a newer message, received at `overtaken_us`, overtook
/// `message`. It does if `message` crossed the link into `cluster` at QoS 0, and the link may have
/// connected to another node of `cluster` in between.
fn may_have_been_overtaken(
    history: &[Event],
    message: &Message<'_>,
    cluster: &str,
    overtaken_us: u64,
) -> bool {
    let has_other_node =
        |node: &str| history.iter().any(|event| event.cluster() == cluster && event.node != node);
    message.qos == 0
        && message.operation.invoke.cluster() != cluster
        && dials(history, message.operation.start_us(), overtaken_us)
            .any(|dial| dial.cluster() == cluster && has_other_node(&dial.node))
}
