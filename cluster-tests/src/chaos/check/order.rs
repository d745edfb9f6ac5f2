//! P3 (and the ordering part of P7): a session first receives messages in publish order, per
//! publisher connection, topic and QoS, within one session epoch. There are two exceptions:
//! - After a takeover from an unreachable node, which includes the adoption of the session's home,
//!   the messages queued there arrive as one late, ordered batch. Each allows one step backwards.
//! - QoS 0 may be reordered when a link's connection moves to another node of the receiving cluster
//!   (docs/guarantees.md).

use std::collections::{HashMap, HashSet};

use super::sessions::{Message, Overview};
use super::{Promise, Violation};
use crate::chaos::history::{Event, dials};

/// The scope within which order must hold: session epoch, publisher, connection, topic and QoS.
type OrderScope<'a> = (u32, &'a str, u64, &'a str, u64);

pub(super) fn check(history: &[Event]) -> Vec<Violation> {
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
            let is_late = before > number
                && !may_have_been_overtaken(history, message, session.cluster, before_at);
            let steps_back = steps_back + usize::from(is_late);
            let at = receipt.event.t_us;
            last.insert(scope, (number, at, steps_back));
            let late_batches = session.takeovers.iter().filter(|moved| **moved <= at).count();
            if is_late && steps_back > late_batches {
                let local = message.operation.invoke.cluster() == session.cluster;
                let promise = if local { Promise::P3 } else { Promise::P7 };
                let begun = message.operation.start_us();
                let hit = overview.stops.iter().any(|(from, until)| *from <= at && begun <= *until);
                let after = if hit { ", after the death or pause of a node" } else { "" };
                let text = format!(
                    "order: {name} got {publisher}#{number} on {} (QoS {}) after #{before}{after}",
                    message.topic(),
                    message.qos
                );
                found.push(Violation::new(promise, receipt.event.t_us, text));
            }
        }
    }
    found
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
