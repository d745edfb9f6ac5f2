//! P3 (and the ordering part of P7): a session first receives messages in publish order, per
//! publisher connection, topic and QoS, within one session epoch. Three exemptions apply:
//! - When the home of a session without copies is adopted, the messages queued on the unreachable
//!   node arrive as one late, ordered batch. Each adoption allows one step backwards. The session
//!   may be the subscriber's, or that in which the message waited for a site or an MQTT link.
//! - QoS 0 may be reordered when a link's connection moves to another node of the receiving cluster.
//! - The messages that a link has in flight when its remote stops refusing overtake the refused ones.

use std::collections::{HashMap, HashSet};

use super::sessions::{Message, Overview};
use super::windows::is_overtaken_at_repair;
use super::{Exemption, Promise, Symptom, Violation};
use crate::chaos::history::{Event, Op, dials};
use crate::chaos::plan::Plan;

/// The scope within which order must hold: session epoch, publisher, connection, topic and QoS.
type OrderScope<'a> = (u32, &'a str, u64, &'a str, u64);

pub(super) fn check(history: &[Event], plan: &Plan) -> Vec<Violation> {
    let overview = Overview::of(history);
    let mut found = Vec::new();
    for (name, session) in &overview.sessions {
        // Skip shared groups: a message may be redelivered to another member at any time (§4.8.2).
        if session.subscriptions.iter().any(|s| s.filter.starts_with("$share/")) {
            continue;
        }
        let mut seen = HashSet::new();
        let mut last: HashMap<OrderScope<'_>, (u64, u64, usize)> = HashMap::new();
        for receipt in &session.receipts {
            let Some(message) = overview.messages.get(&receipt.id()) else { continue };
            if !seen.insert(receipt.id()) {
                continue;
            }
            let (publisher, number) = receipt.id();
            let scope =
                (receipt.epoch, publisher, message.connection, message.topic(), message.qos);
            let (before, before_at, steps_back) = last.get(&scope).copied().unwrap_or_default();
            let (is_late, at) = (before > number, receipt.event.t_us);
            let is_overtaken =
                is_late && may_have_been_overtaken(history, message, session.cluster, before_at);
            let steps_back = steps_back + usize::from(is_late && !is_overtaken);
            last.insert(scope, (number, at, steps_back));
            if !is_late {
                continue;
            }
            let origin = message.operation.invoke.cluster();
            let local = origin == session.cluster;
            let takeovers = session.takeovers.iter().filter(|moved| **moved <= at).count();
            let mut late_batches = if plan.has_copies(session.cluster) { 0 } else { takeovers };
            if !local && plan.link.session_cluster() == Some(origin) {
                late_batches += adoptions(history, origin, at);
            }
            let is_late_batch = steps_back <= late_batches;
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
            found.push(
                Violation::new(promise, at, text).symptom(Symptom::Reordered).exempt(exemption),
            );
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
