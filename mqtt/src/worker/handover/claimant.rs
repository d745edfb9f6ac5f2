//! A session moves here from another node without missing or repeating a message (docs/guarantees.md).
//! The steps are those of `worker::takeover`, with fences in the place of barriers: a fence of each node,
//! behind all that it has routed, comes to one node.
//!
//! 1. The former owner closes the connection and notes which messages the session still gets.
//! 2. Fences to this node: a message that was sent to both nodes and comes here from now on is
//!    noted there. (This node may be known for the same filters already, through other clients.)
//! 3. This node takes the subscriptions, buffers what it gets for them, and waits until their
//!    routes are visible everywhere.
//! 4. Fences to the former owner: after these it gets nothing that this node does not get too. Nodes
//!    that cannot reach it are told to it: what they bring later follows the session (`late_messages`).
//! 5. It hands a copy over; the buffer follows, but for what the session has got already.
//! 6. The copy is in the store here before `Installed` says so; the former owner keeps its own
//!    until then. So a crash at any point leaves the session with one of them.
//! 7. Last fences to this node: behind them no copy of what was noted comes any more.
//!
//! A former owner that does not answer leaves only what the directory knows (`WithoutOwner`), and is
//! not waited for in step 3.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_session::codec::{decode_export, encode_export};
use spanmq_session::reason::SERVER_UNAVAILABLE;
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

/// Version of [`encode_transfer`].
const VERSION: u8 = 1;

/// Moves the session of a claim here and installs it; then it waits on this worker, without a
/// connection. To be run to its end, whatever becomes of the connection that asked for it.
///
/// # Errors
/// The code for CONNACK.
pub(crate) async fn take_from_node(
    worker: &WorkerCell,
    shared: &Arc<Shared>,
    client: &Arc<Client>,
    terms: &ConnectTerms,
    claimed: &Claimed,
    previous: Holder,
) -> Result<(), u8> {
    leave_here(shared, &client.client_id).await;
    let here = worker.borrow().id;
    let (client_id, epoch) = (&client.client_id, claimed.epoch);
    let (me, peers) = (shared.ports.identity.node, &shared.ports.handover);
    let frozen = peers.freeze(previous, client_id.clone(), epoch).await;
    let frozen = frozen.and_then(|bytes| readable(decode_export(&bytes, Instant::now())));
    let known = || claimed.subscriptions.iter().filter_map(from_stored).collect();
    let subscriptions = frozen.as_ref().map_or_else(known, subscriptions_of);
    if frozen.is_some() {
        fence_all(shared, me).await;
        // Ends only with the worker.
        let _ = Barrier::raise(&shared.workers, here).await;
    }
    let (buffer, batch, visible) = {
        let mut worker = worker.borrow_mut();
        worker.comes_from_elsewhere(client_id);
        let (buffer, batch) = worker.expect_session(client, subscriptions.clone());
        (buffer, batch, worker.when_visible(batch))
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
        tracing::warn!(%client_id, node = previous.node, "taken over without its former owner");
    }
    let (key, stored) = {
        let mut worker = worker.borrow_mut();
        let key = worker.arrive(buffer, client, terms, epoch, transfer, subscriptions);
        (key, worker.when_stored())
    };
    settle(worker.clone(), shared.clone(), client_id.clone());
    // Refused: the store cannot write, and the session is in memory only, like any other then.
    let _ = stored.await;
    match install(shared, client_id, claimed, handover).await {
        Install::Done => Ok(()),
        // Nobody knows whether it was committed: the directory's events will tell.
        Install::Unknown => Err(SERVER_UNAVAILABLE),
        Install::Stale => {
            worker.borrow_mut().drop_copy(key);
            Err(SERVER_UNAVAILABLE)
        }
    }
}

/// Ends a copy that lost its ownership while this node could not hear of it. What only this node has
/// follows the session, which is on its way to this node again.
async fn leave_here(shared: &Shared, client_id: &Arc<str>) {
    let whole = shared.ports.handover.owes(client_id);
    forget(shared, client_id, Epoch::MAX, true, whole).await;
}

/// What came of [`install`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Install {
    Done,
    /// Somebody claimed the session later.
    Stale,
    /// No answer: it may be committed or not.
    Unknown,
}

/// Tells the directory that this node holds the state.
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

/// The session stays where it is; yields the code for CONNACK.
async fn give_up(
    worker: &WorkerCell,
    shared: &Shared,
    buffer: SlotKey,
    (client_id, epoch): (&Arc<str>, Epoch),
) -> u8 {
    worker.borrow_mut().refuse_buffered(buffer);
    abandon(shared, client_id, epoch).await;
    SERVER_UNAVAILABLE
}

/// Whether the routes of a batch are visible on all nodes but the former owner, if that is silent.
/// While it may still acknowledge, which takes seconds, it does so for its own copy of the session,
/// which follows when it is back.
async fn visible_without(shared: &Shared, (worker, batch): (u16, u64), former: NodeId) -> bool {
    shared.routes.proposed.applied(worker, batch).await.is_ok()
        && shared.ports.propose.visible_without(former).await.is_ok()
}

/// Step 7. By name, as the session gets another place when its connection takes it.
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

/// Waits until everything that any node had routed to `to` has come there. Yields the nodes of
/// which that is not certain.
async fn fence_all(shared: &Arc<Shared>, to: NodeId) -> Vec<NodeId> {
    let others = shared.ports.handover.fence(to);
    let passed = fence(shared, to).await;
    let mut pending_sources = others.await;
    pending_sources.extend((!passed).then_some(shared.ports.identity.node));
    pending_sources
}

/// Waits until everything that this node had routed to `to` has come there: a message for nobody
/// follows it, behind the tick of each worker. False: it is held here.
pub(crate) async fn fence(shared: &Arc<Shared>, to: NodeId) -> bool {
    if to == shared.ports.identity.node {
        return true;
    }
    let mut passed = Vec::with_capacity(shared.workers.len());
    for worker in &shared.workers {
        let (tell, told) = oneshot::channel();
        passed.push(told);
        worker.send(Mail::Task(Box::new(move |worker| {
            let done = Done::new(move |outcomes: Option<Outcomes>| {
                // It has come to a node where nobody wants it; a spool would hold it.
                let outcome = outcomes.map(|outcomes| outcomes.get(0));
                // Nobody waits any more: the claimant has given up.
                let _ = tell.send(outcome == Some(Outcome::NoSubscribers));
            });
            worker.send_fence(to, nothing(), done);
        })));
    }
    let mut all = true;
    for told in passed {
        // Dropped: the worker has ended, and routes nothing more.
        all &= told.await.unwrap_or(true);
    }
    all
}

/// A message that nobody wants; it only has a place in the order.
fn nothing() -> Forward {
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

/// The subscriptions alone, in the form of a hand-over.
pub(crate) fn encode_frozen(client_id: &Arc<str>, frozen: Subscriptions) -> Option<Vec<u8>> {
    let ops = frozen.into_iter().map(|(filter, options)| JournalOp::Subscribed { filter, options });
    let (client_id, ops) = (client_id.clone(), ops.collect());
    let export = SessionExport { client_id, ops, messages: Vec::new() };
    readable(encode_export(&export, Instant::now()))
}

/// A hand-over in bytes: version, count and ids of what the session got while it moved, the
/// session.
pub(crate) fn encode_transfer(transfer: &Transfer) -> Option<Vec<u8>> {
    let count = u32::try_from(transfer.seen.len()).ok()?;
    let mut out = vec![VERSION];
    out.extend(count.to_be_bytes());
    transfer.seen.iter().for_each(|id| out.extend(id.0));
    out.extend(readable(encode_export(&transfer.export, Instant::now()))?);
    Some(out)
}

fn decode_transfer(bytes: &[u8]) -> Option<Transfer> {
    let (version, rest) = bytes.split_first()?;
    if *version != VERSION {
        tracing::error!(version, "a hand-over has a version that we do not know");
        return None;
    }
    let (count, rest) = rest.split_first_chunk::<4>()?;
    let ids = (u32::from_be_bytes(*count) as usize).checked_mul(16)?;
    let (ids, export) = rest.split_at_checked(ids)?;
    let (ids, _) = ids.as_chunks::<16>();
    let seen: HashSet<MessageId> = ids.iter().map(|id| MessageId(*id)).collect();
    let export = Box::new(readable(decode_export(export, Instant::now()))?);
    Some(Transfer { export, seen })
}

fn readable<T, E: std::fmt::Display>(result: Result<T, E>) -> Option<T> {
    result.inspect_err(|error| tracing::error!(%error, "a hand-over cannot be used")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hand_over_keeps_what_the_session_got_while_it_moved() {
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
