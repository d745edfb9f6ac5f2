//! The questions by which a session without copies moves between nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;
use spanmq_state::command::Holder;
use spanmq_state::{Epoch, NodeId};

use crate::wiring::Slot;

/// Kinds of questions on the query stream.
const TAKE_OVER: u16 = spanmq_raft::APPLICATION_KINDS + 1;
const FREEZE: u16 = spanmq_raft::APPLICATION_KINDS + 4;
const FENCE: u16 = spanmq_raft::APPLICATION_KINDS + 5;
const LATE: u16 = spanmq_raft::APPLICATION_KINDS + 6;

/// Version of all of them.
const VERSION: u8 = 2;
/// How long the previous owner of a session may take for one answer, without its time on the line.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// How long a node may take to flush its wire; one that does not is without its lease soon.
const FENCE_LIMIT: Duration = Duration::from_secs(2);
/// Bytes of a hand-over in one answer; a frame holds 16 MiB.
const PART_BYTES: usize = 8 * 1024 * 1024;
/// Hand-overs that are being fetched in parts at a time; more are refused.
const PARTED_MAX: usize = 16;

/// A question about one session: version, epoch, offset into the answer, number of nodes, these,
/// client id.
#[derive(Debug, PartialEq, Eq)]
struct Question {
    epoch: Epoch,
    offset: u64,
    /// Nodes that may hold something for the session.
    pending_sources: Vec<NodeId>,
    client_id: Arc<str>,
}

impl Question {
    fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        out.extend(self.epoch.to_be_bytes());
        out.extend(self.offset.to_be_bytes());
        // A cluster has fewer than 65,536 nodes.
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

/// First half of a take-over, on the claimant's side.
pub(crate) async fn freeze(
    raft: RaftNode,
    from: Holder,
    client_id: Arc<str>,
    epoch: Epoch,
) -> Option<Bytes> {
    let question = Question { epoch, offset: 0, pending_sources: Vec::new(), client_id }.encode();
    let answer = raft.peers().transfer(from.node, FREEZE, question, ANSWER_LIMIT).await.ok()?;
    (!answer.is_empty()).then_some(answer)
}

/// Second half: a copy, in as many parts as it needs. Each part follows the total length.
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
        let question =
            Question { epoch, offset, pending_sources: pending_sources.clone(), client_id }
                .encode();
        let answer =
            raft.peers().transfer(from.node, TAKE_OVER, question, ANSWER_LIMIT).await.ok()?;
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

/// Asks all other nodes at once; yields those that have let no fence pass.
pub(crate) async fn fence(raft: RaftNode, to: NodeId) -> Vec<NodeId> {
    let mut asked = tokio::task::JoinSet::new();
    for node in raft.peers().nodes() {
        let raft = raft.clone();
        asked.spawn(async move { (!fence_of(&raft, node, to).await).then_some(node) });
    }
    asked.join_all().await.into_iter().flatten().collect()
}

/// Asks one node to let a fence pass to another, once it has applied what is applied here. True:
/// what it had routed to that one before is there.
pub(crate) async fn fence_of(raft: &RaftNode, node: NodeId, to: NodeId) -> bool {
    let mut question = vec![VERSION];
    question.extend(to.to_be_bytes());
    question.extend(raft.applied().borrow().to_be_bytes());
    let answer = raft.peers().query(node, FENCE, question.into(), FENCE_LIMIT).await;
    match answer {
        Ok(answer) => *answer == [1],
        Err(error) => {
            tracing::debug!(%error, node, "a node did not answer a fence");
            false
        }
    }
}

/// Answers [`fence_of`].
async fn let_pass(raft: &RaftNode, broker: &BrokerHandle, question: &[u8]) -> bool {
    let Some((&VERSION, rest)) = question.split_first() else { return false };
    let Some((to, applied)) = rest.split_first_chunk::<8>() else { return false };
    let Ok(applied) = applied.try_into().map(u64::from_be_bytes) else { return false };
    let mut here = raft.applied();
    let caught_up = here.wait_for(|next| *next >= applied);
    // The node that asks waits no longer, and counts us among those that may hold something.
    let caught_up = tokio::time::timeout(FENCE_LIMIT, caught_up).await.is_ok_and(|up| up.is_ok());
    let passed = broker.fence(NodeId::from_be_bytes(*to)).await;
    caught_up && passed
}

/// The other members, also those that this run has not heard of yet.
pub(crate) fn others(raft: &RaftNode) -> Vec<NodeId> {
    let state = raft.state();
    let members = state.cluster().members().map(|member| member.id);
    members.filter(|id| *id != raft.id()).collect()
}

/// Gives late messages to the home that has their session now. False: it did not take them.
pub(crate) async fn give_late(
    raft: &RaftNode,
    broker: &BrokerHandle,
    home: NodeId,
    batch: Vec<u8>,
) -> bool {
    let server = raft.state().cluster().server_of(home);
    if server == raft.id() {
        return broker.take_late_in(home, &batch).await;
    }
    let answer = raft.peers().transfer(server, LATE, batch.into(), ANSWER_LIMIT).await;
    answer.is_ok_and(|answer| *answer == [1])
}

/// Under what this node still owes a late batch of the session.
pub(crate) fn orphan(raft: &RaftNode, home: NodeId, client_id: &str) -> Option<Holder> {
    let state = raft.state();
    let orphans = &state.sessions().get(client_id)?.orphans;
    orphans.iter().rev().find(|orphan| orphan.node == home).copied()
}

type Parted = Arc<Mutex<HashMap<(Arc<str>, Epoch), Bytes>>>;

/// Answers the other nodes' questions.
pub(crate) fn serve(raft: &RaftNode, broker: &Slot<BrokerHandle>) {
    let peers = raft.peers();
    let slot = broker.clone();
    peers.on_query(FREEZE, move |_, body| {
        let slot = slot.clone();
        async move {
            let (Some(broker), Some(asked)) = (slot.get(), Question::decode(&body)) else {
                return Ok(Bytes::new());
            };
            let frozen = broker.freeze(asked.client_id, asked.epoch).await;
            Ok(frozen.unwrap_or_default().into())
        }
    });
    let (slot, parted) = (broker.clone(), Parted::default());
    peers.on_query(TAKE_OVER, move |_, body| {
        let (slot, parted) = (slot.clone(), parted.clone());
        async move {
            let (Some(broker), Some(asked)) = (slot.get(), Question::decode(&body)) else {
                return Ok(Bytes::new());
            };
            Ok(part(broker, &parted, asked).await.unwrap_or_default())
        }
    });
    let (slot, node) = (broker.clone(), raft.clone());
    peers.on_query(FENCE, move |_, body| {
        let (slot, node) = (slot.clone(), node.clone());
        async move {
            let passed = match slot.get() {
                Some(broker) => let_pass(&node, broker, &body).await,
                None => false,
            };
            Ok(Bytes::copy_from_slice(&[u8::from(passed)]))
        }
    });
    let slot = broker.clone();
    peers.on_query(LATE, move |_, body| {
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

/// The part of a hand-over from an offset on, behind its total length.
async fn part(broker: &BrokerHandle, parted: &Parted, asked: Question) -> Option<Bytes> {
    let key = (asked.client_id, asked.epoch);
    let whole = if asked.offset == 0 {
        Bytes::from(broker.hand_over(key.0.clone(), key.1, asked.pending_sources).await?)
    } else {
        parted.lock().remove(&key)?
    };
    let rest = whole.get(usize::try_from(asked.offset).ok()?..)?;
    let part = rest.get(..PART_BYTES).unwrap_or(rest);
    if part.len() < rest.len() {
        let mut parted = parted.lock();
        if parted.len() >= PARTED_MAX {
            tracing::warn!("too many large sessions are being handed over");
            return None;
        }
        parted.insert(key, whole.clone());
    }
    let mut answer = (whole.len() as u64).to_be_bytes().to_vec();
    answer.extend_from_slice(part);
    Some(answer.into())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    #[test]
    fn a_question_is_read_as_it_was_asked() {
        let question =
            Question { epoch: 7, offset: 9, pending_sources: vec![3, 4], client_id: "c".into() };
        let bytes = question.encode();
        assert_eq!(Question::decode(&bytes), Some(question));
        assert_eq!(Question::decode(&bytes[..34]), None);
        assert_eq!(Question::decode(&[&[1], &bytes[1..]].concat()), None);
    }
}
