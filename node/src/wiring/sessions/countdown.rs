//! Which sessions and wills the nodes of clients that have gone still count the time of. The leader
//! ends the others: but it goes by its own clock, and one of the two may be wrong.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use spanmq_mqtt::{BrokerHandle, Countdown};
use spanmq_raft::RaftNode;
use spanmq_state::{Epoch, NodeId};

use crate::wiring::Slot;

const COUNTDOWN: u16 = spanmq_raft::APPLICATION_KINDS + 7;
const VERSION: u8 = 1;
/// A node that does not answer in time counts for nothing: it is dead, or another will be asked soon.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// Clients in one question; their ids are 64 KiB at most, and a frame holds 16 MiB.
const AT_ONCE: usize = 200;

const SESSION: u8 = 1;
const WILL: u8 = 2;

/// A client and the epoch of its session.
pub(crate) type Key = (Arc<str>, Epoch);

fn encode(clients: &[Key]) -> Bytes {
    let mut out = vec![VERSION];
    for (client_id, epoch) in clients {
        out.extend(epoch.to_be_bytes());
        // Client ids come from MQTT strings.
        out.extend((client_id.len() as u16).to_be_bytes());
        out.extend(client_id.as_bytes());
    }
    out.into()
}

fn decode(question: &[u8]) -> Option<Vec<Key>> {
    let (&version, mut rest) = question.split_first()?;
    let mut clients = Vec::new();
    while version == VERSION && !rest.is_empty() {
        let (epoch, after) = rest.split_first_chunk::<8>()?;
        let (len, after) = after.split_first_chunk::<2>()?;
        let (client_id, after) = after.split_at_checked(usize::from(u16::from_be_bytes(*len)))?;
        clients.push((std::str::from_utf8(client_id).ok()?.into(), u64::from_be_bytes(*epoch)));
        rest = after;
    }
    Some(clients)
}

/// Answers the leader: one byte for each client.
pub(crate) fn serve(raft: &RaftNode, broker: &Slot<BrokerHandle>) {
    let slot = broker.clone();
    raft.peers().on_query(COUNTDOWN, move |_, body| {
        let slot = slot.clone();
        async move {
            let (Some(broker), Some(clients)) = (slot.get(), decode(&body)) else {
                return Ok(Bytes::new());
            };
            let runs = broker.countdowns(clients).await;
            let byte = |of: &Countdown| u8::from(of.session) * SESSION + u8::from(of.will) * WILL;
            Ok(runs.iter().map(byte).collect::<Vec<_>>().into())
        }
    });
}

/// Those of `clients`, each with its node, that this node still counts the time of: of their
/// sessions, or of their wills.
pub(crate) async fn running(
    raft: &RaftNode,
    broker: &BrokerHandle,
    clients: Vec<(NodeId, Key)>,
    of: fn(Countdown) -> bool,
) -> HashSet<Key> {
    let mut by_node: BTreeMap<NodeId, Vec<Key>> = BTreeMap::new();
    for (node, key) in clients {
        by_node.entry(raft.state().cluster().server_of(node)).or_default().push(key);
    }
    let mut running = HashSet::new();
    for (node, clients) in by_node {
        for some in clients.chunks(AT_ONCE) {
            let answer = if node == raft.id() {
                broker.countdowns(some.to_vec()).await
            } else {
                let asked = raft.peers().query(node, COUNTDOWN, encode(some), ANSWER_LIMIT).await;
                let Ok(answer) = asked else { break };
                let flags = answer
                    .iter()
                    .map(|byte| Countdown { session: byte & SESSION > 0, will: byte & WILL > 0 });
                flags.collect()
            };
            let found = some.iter().zip(answer).filter(|(_, countdown)| of(*countdown));
            running.extend(found.map(|(key, _)| key.clone()));
        }
    }
    running
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_reads_back_and_a_cut_one_has_no_answer() {
        let clients = vec![("a".into(), 7), ("".into(), 1)];
        let question = encode(&clients);
        assert_eq!(decode(&question), Some(clients));
        assert_eq!(decode(&question[..question.len() - 1]), None);
    }
}
