//! Moves a session from another node to this one without losing or duplicating a message
//! (docs/guarantees.md). The steps are those of `worker::takeover`, with fences instead of
//! barriers. A fence is a marker that a node sends to a target node after all messages that it has
//! routed there.
//!
//! 1. The former owner closes the connection and records which messages the session still receives.
//! 2. All nodes fence to this node. From then on, any message that arrives here and was also sent
//!    to the former owner is recorded there. (This node may already have routes for the same
//!    filters, through other clients.)
//! 3. This node adds the subscriptions, buffers their messages, and waits until their routes are
//!    visible everywhere.
//! 4. All nodes fence to the former owner. From then on, this node gets every message that the
//!    former owner gets. The former owner is given the list of nodes that could not reach it, and
//!    forwards the messages that they deliver later (`late_messages`).
//! 5. The former owner sends a copy of the session. The buffered messages are then delivered,
//!    except those that the session already has.
//! 6. This node stores the copy before it proposes `Installed`, and the former owner keeps its own
//!    until then. So after a crash at any point, one of them has the session.
//! 7. All nodes fence to this node again. After that, no duplicate of a recorded message can
//!    arrive.
//!
//! If the former owner does not respond, only the state in the directory survives (`WithoutOwner`),
//! and step 3 does not wait for that node.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_session::codec::{decode_export, encode_export};
use spanmq_session::{
    ConnectTerms, JournalOp, Message, MessageId, Origin, ProtocolVersion, Publisher, QoS,
    SessionExport,
};
use spanmq_state::command::{Handover, Holder, SessionCommand, SessionReply};
use spanmq_state::{Epoch, NodeId};
use spanmq_topic::TopicName;
use tokio::sync::oneshot;

use super::owner::forget;
use super::steps::subscriptions_of;
use crate::clock::expiry_clock_ms;
use crate::config::Orphans;
use crate::ports::{Client, Done, Forward, Outcome, Outcomes, from_stored};
use crate::worker::WorkerCell;
use crate::worker::barrier::Barrier;
use crate::worker::directory::{Claimed, abandon, propose_one, session_reply};
use crate::worker::mail::{Mail, SlotKey};
use crate::worker::shared::Shared;
use crate::worker::slot::Subscriptions;
use crate::worker::takeover::Transfer;

/// Format version written by [`encode_transfer`].
const VERSION: u8 = 1;

/// Moves a claimed session to this node and installs it on this worker, without a connection. The
/// future must run to completion even if the connection that requested the move ends.
///
/// # Errors
/// The reason code for CONNACK.
pub(crate) async fn take_from_node(
    worker: &WorkerCell,
    shared: &Arc<Shared>,
    client: &Arc<Client>,
    terms: &ConnectTerms,
    claimed: &Claimed,
    previous: Holder,
) -> Result<(), ReasonCode> {
    remove_stale_copy(shared, &client.client_id).await;
    let here = worker.borrow().id;
    let (client_id, epoch) = (&client.client_id, claimed.epoch);
    let (me, peers) = (shared.ports.identity.node, &shared.ports.handover);
    let frozen = peers.freeze(previous, client_id.clone(), epoch).await;
    let frozen = frozen.and_then(|bytes| ok_or_log(decode_export(&bytes, Instant::now())));
    let known = || claimed.subscriptions.iter().filter_map(from_stored).collect();
    let subscriptions = frozen.as_ref().map_or_else(known, subscriptions_of);
    if frozen.is_some() {
        fence_all(shared, me).await;
        // Ignore the result: the barrier fails only if the worker has stopped.
        let _ = Barrier::raise(&shared.workers, here).await;
    }
    let (buffer, batch, visible) = {
        let mut worker = worker.borrow_mut();
        // Forget the client's QoS 2 history here, as the arriving session may lack those messages.
        worker.qos2_history.forget(client_id);
        let (buffer, batch) = worker.expect_session(client, subscriptions.clone());
        (buffer, batch, worker.route_waits.when_visible(batch))
    };
    let is_visible = tokio::select! {
        visible = visible => visible == Ok(true),
        true = visible_without(shared, (here, batch), previous.node), if frozen.is_none() => true,
    };
    if !is_visible {
        return Err(give_up(worker, shared, buffer, (client_id, epoch)).await);
    }
    let mut transfer = None;
    if frozen.is_some() {
        let pending_sources = fence_all(shared, previous.node).await;
        let bytes = peers.take_over(previous, client_id.clone(), epoch, pending_sources).await;
        transfer = bytes.and_then(|bytes| decode_transfer(&bytes));
    }
    let needs_owner = shared.config.orphans == Orphans::Refuse;
    if transfer.is_none() && needs_owner && peers.is_member(previous.node) {
        return Err(give_up(worker, shared, buffer, (client_id, epoch)).await);
    }
    let handover = if transfer.is_some() { Handover::Complete } else { Handover::WithoutOwner };
    if handover == Handover::WithoutOwner {
        tracing::warn!(%client_id, node = previous.node, "session taken over without state from its former node");
    }
    let (key, stored) = {
        let mut worker = worker.borrow_mut();
        let key = worker.arrive(buffer, client, terms, epoch, transfer, subscriptions);
        (key, worker.store.when_stored())
    };
    settle(worker.clone(), shared.clone(), client_id.clone());
    // Ignore a failed write: the session is then in memory only, like this node's other sessions.
    let _ = stored.await;
    match install(shared, client_id, claimed, handover).await {
        Install::Done => Ok(()),
        // Refuse the client but keep its session: Raft may still have made this node its owner.
        Install::Unknown => Err(ReasonCode::SERVER_UNAVAILABLE),
        Install::Stale => {
            worker.borrow_mut().drop_copy(key);
            Err(ReasonCode::SERVER_UNAVAILABLE)
        }
    }
}

/// Removes a stale local copy of the session, which lost ownership while this node was unreachable.
/// Messages that only this copy has are forwarded to the session, which is moving back here.
async fn remove_stale_copy(shared: &Shared, client_id: &Arc<str>) {
    let whole = shared.ports.handover.owes(client_id);
    forget(shared, client_id, Epoch::MAX, true, whole).await;
}

/// The result of [`install`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Install {
    Done,
    /// A newer claim has superseded this one.
    Stale,
    /// Raft did not reply, so the install command may or may not be committed.
    Unknown,
}

/// Records in the directory that this node holds the session state.
async fn install(
    shared: &Shared,
    client_id: &Arc<str>,
    claimed: &Claimed,
    handover: Handover,
) -> Install {
    let (client_id, epoch) = (client_id.clone(), claimed.epoch);
    let command = SessionCommand::Installed { client_id, epoch, handover };
    match session_reply(propose_one(shared, command).await) {
        Ok(SessionReply::Done) => Install::Done,
        Ok(_) => Install::Stale,
        Err(_) => Install::Unknown,
    }
}

/// Aborts the session's move to this node, leaving the session with its current owner. Returns the
/// reason code for the client's CONNACK.
async fn give_up(
    worker: &WorkerCell,
    shared: &Shared,
    buffer: SlotKey,
    (client_id, epoch): (&Arc<str>, Epoch),
) -> ReasonCode {
    worker.borrow_mut().refuse_buffered(buffer);
    abandon(shared, client_id, epoch).await;
    ReasonCode::SERVER_UNAVAILABLE
}

/// Waits until a batch of routes is visible on all nodes except the unresponsive former owner. That
/// node may keep acknowledging publishes for a few seconds, but it queues them in its own copy of
/// the session and forwards them when it is reachable again.
async fn visible_without(shared: &Shared, (worker, batch): (u16, u64), former: NodeId) -> bool {
    shared.routes.proposed.applied(worker, batch).await.is_ok()
        && shared.ports.propose.visible_without(former).await.is_ok()
}

/// Step 7 of the hand-over: once no duplicate can still be on its way from any node, forgets the
/// message IDs that the moved session kept to detect duplicates. Looks the session up by client ID,
/// because its slot changes when the connection attaches.
fn settle(worker: WorkerCell, shared: Arc<Shared>, client_id: Arc<str>) {
    tokio::task::spawn_local(async move {
        fence_all(&shared, shared.ports.identity.node).await;
        let here = worker.borrow().id;
        if Barrier::raise(&shared.workers, here).await.is_ok()
            && let Some(place) = shared.clients.place(&client_id)
            && place.worker == here
        {
            worker.borrow_mut().forget_seen(place.key);
        }
    });
}

/// Waits until all messages that any node has routed to `to` have arrived there. Returns the nodes
/// that did not confirm this.
async fn fence_all(shared: &Arc<Shared>, to: NodeId) -> Vec<NodeId> {
    let others = shared.ports.handover.fence(to);
    let passed = fence(shared, to).await;
    let mut pending_sources = others.await;
    pending_sources.extend((!passed).then_some(shared.ports.identity.node));
    pending_sources
}

/// Waits until all messages that this node has routed to `to` have arrived there, by sending a
/// marker message after each worker's pending output. Returns false if the marker is still queued
/// on this node.
pub(crate) async fn fence(shared: &Arc<Shared>, to: NodeId) -> bool {
    if to == shared.ports.identity.node {
        return true;
    }
    let mut passed = Vec::with_capacity(shared.workers.len());
    for worker in &shared.workers {
        let (sender, receiver) = oneshot::channel();
        passed.push(receiver);
        worker.send(Mail::Task(Box::new(move |worker| {
            let done = Done::new(move |outcomes: Option<Outcomes>| {
                // Only `NoSubscribers` proves that the marker reached node `to`. A marker that is
                // still in this node's spool would be answered with `Held`.
                let outcome = outcomes.map(|outcomes| outcomes.get(0));
                // Ignore a send error: the receiver is gone only if the hand-over was aborted.
                let _ = sender.send(outcome == Some(Outcome::NoSubscribers));
            });
            worker.send_fence(to, fence_marker(), done);
        })));
    }
    let mut all = true;
    for receiver in passed {
        // Count a worker that dropped its sender as done, because it has stopped and routes no more
        // messages.
        all &= receiver.await.unwrap_or(true);
    }
    all
}

/// The marker message that is sent to another node to learn when all earlier messages have arrived
/// there. No subscription matches it.
fn fence_marker() -> Forward {
    let message = Message {
        id: MessageId(rand::random()),
        topic: TopicName::new("$SYS/fence").expect("a topic name"),
        payload: Bytes::new(),
        qos: QoS::AtLeastOnce,
        retain: false,
        properties: Default::default(),
        from: "".into(),
        publisher: Publisher { username: None, peer: None, version: ProtocolVersion::V5 },
        timestamp_ms: expiry_clock_ms(),
        received: Instant::now(),
        origin: Origin::Local,
        repeated: false,
    };
    let (message, groups) = (Arc::new(message), Vec::new());
    Forward::to_groups(message, groups, 0, false)
}

/// Encodes only the subscriptions of a frozen session, in the session export format.
pub(crate) fn encode_frozen(client_id: &Arc<str>, frozen: Subscriptions) -> Option<Vec<u8>> {
    let ops = frozen.into_iter().map(|(filter, options)| JournalOp::Subscribed { filter, options });
    let (client_id, ops) = (client_id.clone(), ops.collect());
    let export = SessionExport { client_id, ops, messages: Vec::new() };
    ok_or_log(encode_export(&export, Instant::now()))
}

/// Encodes a hand-over: the format version, the count and IDs of the messages that the session
/// received during the move, and the session export.
pub(crate) fn encode_transfer(transfer: &Transfer) -> Option<Vec<u8>> {
    let count = u32::try_from(transfer.seen.len()).ok()?;
    let mut out = vec![VERSION];
    out.extend(count.to_be_bytes());
    transfer.seen.iter().for_each(|id| out.extend(id.0));
    out.extend(ok_or_log(encode_export(&transfer.export, Instant::now()))?);
    Some(out)
}

fn decode_transfer(bytes: &[u8]) -> Option<Transfer> {
    let (version, rest) = bytes.split_first()?;
    if *version != VERSION {
        tracing::error!(version, "unknown format version in a session hand-over");
        return None;
    }
    let (count, rest) = rest.split_first_chunk::<4>()?;
    let ids = (u32::from_be_bytes(*count) as usize).checked_mul(16)?;
    let (ids, export) = rest.split_at_checked(ids)?;
    let (ids, _) = ids.as_chunks::<16>();
    let seen: HashSet<MessageId> = ids.iter().map(|id| MessageId(*id)).collect();
    let export = Box::new(ok_or_log(decode_export(export, Instant::now()))?);
    Some(Transfer { export, seen })
}

fn ok_or_log<T, E: std::fmt::Display>(result: Result<T, E>) -> Option<T> {
    result
        .inspect_err(|error| tracing::error!(%error, "cannot encode or decode a session hand-over"))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_session_hand_over_round_trips_and_is_rejected_if_truncated() {
        let export = SessionExport { client_id: "c".into(), ops: Vec::new(), messages: Vec::new() };
        let seen: HashSet<MessageId> = [MessageId([1; 16]), MessageId([2; 16])].into();
        let bytes =
            encode_transfer(&Transfer { export: Box::new(export.clone()), seen: seen.clone() });
        let bytes = bytes.unwrap();
        let transfer = decode_transfer(&bytes).unwrap();
        assert_eq!((*transfer.export, transfer.seen), (export, seen));
        for cut in 0..bytes.len() {
            assert!(decode_transfer(&bytes[..cut]).is_none(), "cut at {cut}");
        }
    }
}
