//! Drains this node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_api_model::{DrainNode, DrainState};

use crate::ports::Node;

const PER_SECOND: u32 = 1_000;

/// Starts draining this node.
pub(crate) fn drain(node: &dyn Node, wanted: &DrainNode) -> DrainState {
    let broker = node.broker();
    let redirect_to = wanted.redirect_to.as_deref().filter(|text| !text.is_empty()).map(Arc::from);
    let per_second = wanted.per_second.unwrap_or(PER_SECOND).max(1);
    let wait = wanted.wait_health_check.map(|seconds| Duration::from_secs(seconds.into()));
    let wait = wait.unwrap_or_else(|| node.health_checks().wait(Instant::now()));
    tracing::info!(?redirect_to, per_second, ?wait, "draining: redirecting clients");
    let transfer = leads_others(node).then(|| node.transfer_leader(None));
    let disconnecting = broker.drain(redirect_to, per_second, wait);
    tokio::spawn(async move {
        // Transfer leadership before disconnecting clients, because no client can connect to any
        // node during an election.
        if let Some(transfer) = transfer
            && let Err(why) = transfer.await
        {
            tracing::warn!(?why, "draining: the leadership transfer failed");
        }
        disconnecting.await;
    });
    DrainState { draining: true, ..state(node) }
}

/// Whether this node is the leader and has a peer that could take over. A single node stays the
/// leader.
fn leads_others(node: &dyn Node) -> bool {
    let view = node.cluster();
    view.leader == Some(node.id()) && view.members.len() > 1
}

pub(crate) fn end_drain(node: &dyn Node) -> DrainState {
    node.broker().end_drain();
    tracing::info!("drain ended; accepting clients again");
    state(node)
}

pub(crate) fn state(node: &dyn Node) -> DrainState {
    let broker = node.broker();
    let metrics = broker.metrics();
    let count = |number: i64| u64::try_from(number).unwrap_or(0);
    let (served, sessions) = (metrics.clients.get(), metrics.sessions.get());
    DrainState {
        draining: broker.is_draining(),
        waiting: broker.is_drain_waiting(),
        connections: count(served + metrics.clients_carried.get()),
        sessions: count(sessions - served),
        leader: leads_others(node),
        homes: node.dependent_homes() as u64,
        link_messages: node.linking().messages_only_here(node.has_link_copies()),
    }
}
