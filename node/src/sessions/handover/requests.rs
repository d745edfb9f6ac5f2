//! The peer requests that hand over an unreplicated session from one node to another.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;
use spanmq_state::command::Holder;
use spanmq_state::{Epoch, NodeId};
use spanmq_transport::BrokerSlot;

use crate::query_kind::QueryKind;

/// Format version of all hand-over requests.
const VERSION: u8 = 2;
/// Timeout for one response from a session's previous owner, excluding transfer time.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// How long a peer may take to flush its queued messages to a session's previous owner. A peer that
/// takes longer will soon lose its lease.
const FENCE_LIMIT: Duration = Duration::from_secs(2);
/// Maximum bytes of session state per response. A frame holds 16 MiB.
const PART_BYTES: usize = 8 * 1024 * 1024;
/// Maximum number of concurrent multi-part hand-overs. Further ones are refused.
const TRANSFERS_MAX: usize = 16;

/// A hand-over request for one session. Wire format: version, epoch, offset into the response, node
/// count, node IDs, client ID.
#[derive(Debug, PartialEq, Eq)]
struct HandoverRequest {
    epoch: Epoch,
    offset: u64,
    /// Nodes that may still hold messages for the session that are addressed to its previous owner.
    pending_sources: Vec<NodeId>,
    client_id: Arc<str>,
}

impl HandoverRequest {
    fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        out.extend(self.epoch.to_be_bytes());
        out.extend(self.offset.to_be_bytes());
        // The count is a `u16`. Truncating is harmless, because a cluster has fewer nodes than
        // that.
        let pending_sources =
            &self.pending_sources[..self.pending_sources.len().min(usize::from(u16::MAX))];
        out.extend((pending_sources.len() as u16).to_be_bytes());
        pending_sources.iter().for_each(|node| out.extend(node.to_be_bytes()));
        out.extend(self.client_id.as_bytes());
        out.into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (version, rest) = bytes.split_first()?;
        let (epoch, rest) = rest.split_first_chunk::<8>()?;
        let (offset, rest) = rest.split_first_chunk::<8>()?;
        let (count, rest) = rest.split_first_chunk::<2>()?;
        let (pending_sources, client_id) =
            rest.split_at_checked(usize::from(u16::from_be_bytes(*count)) * 8)?;
        let (pending_sources, _) = pending_sources.as_chunks::<8>();
        Some(Self {
            epoch: u64::from_be_bytes(*epoch),
            offset: u64::from_be_bytes(*offset),
            pending_sources: pending_sources
                .iter()
                .map(|node| NodeId::from_be_bytes(*node))
                .collect(),
            client_id: std::str::from_utf8(client_id).ok().filter(|_| *version == VERSION)?.into(),
        })
    }
}

/// First step of a hand-over: the claiming node asks the previous owner to freeze the session.
pub(crate) async fn freeze(
    raft: RaftNode,
    from: Holder,
    client_id: Arc<str>,
    epoch: Epoch,
) -> Option<Bytes> {
    let request =
        HandoverRequest { epoch, offset: 0, pending_sources: Vec::new(), client_id }.encode();
    let kind = QueryKind::Freeze;
    let answer = raft.peers().transfer(from.node, kind, request, ANSWER_LIMIT).await.ok()?;
    (!answer.is_empty()).then_some(answer)
}

/// Second step of a hand-over: fetches the session's state, in several parts if needed. Each part
/// is prefixed with the total length.
pub(crate) async fn take_over(
    raft: RaftNode,
    from: Holder,
    client_id: Arc<str>,
    epoch: Epoch,
    pending_sources: Vec<NodeId>,
) -> Option<Bytes> {
    let mut whole = Vec::new();
    loop {
        let (client_id, offset) = (client_id.clone(), whole.len() as u64);
        let request =
            HandoverRequest { epoch, offset, pending_sources: pending_sources.clone(), client_id }
                .encode();
        let kind = QueryKind::HandOver;
        let answer = raft.peers().transfer(from.node, kind, request, ANSWER_LIMIT).await.ok()?;
        let (total, part) = answer.split_first_chunk::<8>()?;
        if part.is_empty() {
            return None;
        }
        whole.extend_from_slice(part);
        if whole.len() as u64 >= u64::from_be_bytes(*total) {
            return Some(whole.into());
        }
    }
}

/// Asks all peers concurrently to flush their messages to node `to`. Returns the peers that did not
/// confirm.
pub(crate) async fn fence(raft: RaftNode, to: NodeId) -> Vec<NodeId> {
    let mut asked = tokio::task::JoinSet::new();
    for node in raft.peers().nodes() {
        let raft = raft.clone();
        asked.spawn(async move { (!fence_of(&raft, node, to).await).then_some(node) });
    }
    asked.join_all().await.into_iter().flatten().collect()
}

/// Asks `node` to catch up with this node's applied index and then flush its messages to node `to`.
/// Returns true if everything that it had routed to `to` has arrived there.
pub(crate) async fn fence_of(raft: &RaftNode, node: NodeId, to: NodeId) -> bool {
    let mut request = vec![VERSION];
    request.extend(to.to_be_bytes());
    request.extend(raft.applied().borrow().to_be_bytes());
    let answer = raft.peers().query(node, QueryKind::Fence, request.into(), FENCE_LIMIT).await;
    match answer {
        Ok(answer) => *answer == [1],
        Err(error) => {
            tracing::debug!(%error, node, "a node did not answer a fence");
            false
        }
    }
}

/// Handles the request sent by [`fence_of`]: catches up with the requester's Raft index, then
/// flushes this node's messages to the named node. Returns true if both succeeded.
async fn handle_fence(raft: &RaftNode, broker: &BrokerHandle, request: &[u8]) -> bool {
    let Some((&VERSION, rest)) = request.split_first() else { return false };
    let Some((to, applied)) = rest.split_first_chunk::<8>() else { return false };
    let Ok(applied) = applied.try_into().map(u64::from_be_bytes) else { return false };
    let mut here = raft.applied();
    let caught_up = here.wait_for(|next| *next >= applied);
    // Stop waiting after `FENCE_LIMIT`, because by then the requester has given up and assumes that
    // this node may still hold messages.
    let caught_up = tokio::time::timeout(FENCE_LIMIT, caught_up).await.is_ok_and(|up| up.is_ok());
    let passed = broker.fence(NodeId::from_be_bytes(*to)).await;
    caught_up && passed
}

/// Returns the other members, including those that this process has not heard from yet.
pub(crate) fn others(raft: &RaftNode) -> Vec<NodeId> {
    let state = raft.state();
    let members = state.cluster().members().map(|member| member.id);
    members.filter(|id| *id != raft.id()).collect()
}

/// Sends messages that were left on a session's previous owner to the home that now owns the
/// session. Returns false if they were not accepted.
pub(crate) async fn send_late(
    raft: &RaftNode,
    broker: &BrokerHandle,
    home: NodeId,
    batch: Vec<u8>,
) -> bool {
    let primary = raft.state().cluster().primary_of(home);
    if primary == raft.id() {
        return broker.take_late_in(home, &batch).await;
    }
    let kind = QueryKind::LateMessages;
    let answer = raft.peers().transfer(primary, kind, batch.into(), ANSWER_LIMIT).await;
    answer.is_ok_and(|answer| *answer == [1])
}

/// If `home` must still forward messages to this session's new owner, returns the node and epoch
/// under which `home` owned the session.
pub(crate) fn orphan(raft: &RaftNode, home: NodeId, client_id: &str) -> Option<Holder> {
    let state = raft.state();
    let orphans = &state.sessions().get(client_id)?.orphans;
    orphans.iter().rev().find(|orphan| orphan.node == home).copied()
}

type PartialTransfers = Arc<Mutex<HashMap<(Arc<str>, Epoch), Bytes>>>;

/// Registers the handlers for hand-over requests from peers.
pub(crate) fn serve(raft: &RaftNode, broker: &BrokerSlot) {
    let peers = raft.peers();
    let slot = broker.clone();
    peers.on_query(QueryKind::Freeze, move |_, body| {
        let slot = slot.clone();
        async move {
            let (Some(broker), Some(asked)) = (slot.get(), HandoverRequest::decode(&body)) else {
                return Ok(Bytes::new());
            };
            let frozen = broker.freeze(asked.client_id, asked.epoch).await;
            Ok(frozen.unwrap_or_default().into())
        }
    });
    let (slot, transfers) = (broker.clone(), PartialTransfers::default());
    peers.on_query(QueryKind::HandOver, move |_, body| {
        let (slot, transfers) = (slot.clone(), transfers.clone());
        async move {
            let (Some(broker), Some(asked)) = (slot.get(), HandoverRequest::decode(&body)) else {
                return Ok(Bytes::new());
            };
            Ok(part(broker, &transfers, asked).await.unwrap_or_default())
        }
    });
    let (slot, node) = (broker.clone(), raft.clone());
    peers.on_query(QueryKind::Fence, move |_, body| {
        let (slot, node) = (slot.clone(), node.clone());
        async move {
            let passed = match slot.get() {
                Some(broker) => handle_fence(&node, broker, &body).await,
                None => false,
            };
            Ok(Bytes::copy_from_slice(&[u8::from(passed)]))
        }
    });
    let slot = broker.clone();
    peers.on_query(QueryKind::LateMessages, move |_, body| {
        let slot = slot.clone();
        async move {
            let taken = match slot.get() {
                Some(broker) => broker.take_late(&body).await,
                None => false,
            };
            Ok(Bytes::copy_from_slice(&[u8::from(taken)]))
        }
    });
}

/// Returns the part of a session's state that starts at the requested offset, prefixed with the
/// total length.
async fn part(
    broker: &BrokerHandle,
    transfers: &PartialTransfers,
    asked: HandoverRequest,
) -> Option<Bytes> {
    let key = (asked.client_id, asked.epoch);
    let whole = if asked.offset == 0 {
        Bytes::from(broker.hand_over(key.0.clone(), key.1, asked.pending_sources).await?)
    } else {
        transfers.lock().remove(&key)?
    };
    let rest = whole.get(usize::try_from(asked.offset).ok()?..)?;
    let part = rest.get(..PART_BYTES).unwrap_or(rest);
    if part.len() < rest.len() {
        let mut transfers = transfers.lock();
        if transfers.len() >= TRANSFERS_MAX {
            tracing::warn!("too many large sessions are being handed over");
            return None;
        }
        transfers.insert(key, whole.clone());
    }
    let mut answer = (whole.len() as u64).to_be_bytes().to_vec();
    answer.extend_from_slice(part);
    Some(answer.into())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    #[test]
    fn handover_request_round_trips_and_bad_input_is_rejected() {
        let request = HandoverRequest {
            epoch: 7,
            offset: 9,
            pending_sources: vec![3, 4],
            client_id: "c".into(),
        };
        let bytes = request.encode();
        assert_eq!(HandoverRequest::decode(&bytes), Some(request));
        assert_eq!(HandoverRequest::decode(&bytes[..34]), None);
        assert_eq!(HandoverRequest::decode(&[&[1], &bytes[1..]].concat()), None);
    }
}
