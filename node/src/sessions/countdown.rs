//! Asks nodes whether their session expiry and will delay timers for disconnected clients are still
//! running. The leader checks this before it expires a session or publishes a will, because its
//! clock and the node's may disagree.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use spanmq_mqtt::{BrokerHandle, Countdown};
use spanmq_raft::RaftNode;
use spanmq_state::{Epoch, NodeId};
use spanmq_transport::BrokerSlot;

use crate::query_kind::QueryKind;

const VERSION: u8 = 1;
/// Timeout for asking a node about its session expiry and will delay timers. A node that does not
/// answer is presumed dead, so its timers count as expired.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// Maximum number of clients in one query about their timers, so that it fits in a 16 MiB frame
/// even if each client ID has the maximum of 64 KiB.
const AT_ONCE: usize = 200;

const SESSION: u8 = 1;
const WILL: u8 = 2;

/// A client and the epoch of its session.
pub(crate) type Key = (Arc<str>, Epoch);

fn encode(clients: &[Key]) -> Bytes {
    let mut out = vec![VERSION];
    for (client_id, epoch) in clients {
        out.extend(epoch.to_be_bytes());
        // Client IDs are MQTT strings, so the length fits into a `u16`.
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

/// Registers the handler for the leader's timer queries. The response has one byte of flags per
/// client.
pub(crate) fn serve(raft: &RaftNode, broker: &BrokerSlot) {
    let slot = broker.clone();
    raft.peers().on_query(QueryKind::Countdown, move |_, body| {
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

/// Returns the `clients` whose timer is still running on their node. `of` selects the session
/// expiry timer or the will delay timer.
pub(crate) async fn running(
    raft: &RaftNode,
    broker: &BrokerHandle,
    clients: Vec<(NodeId, Key)>,
    of: fn(Countdown) -> bool,
) -> HashSet<Key> {
    let mut by_node: BTreeMap<NodeId, Vec<Key>> = BTreeMap::new();
    for (node, key) in clients {
        by_node.entry(raft.state().cluster().primary_of(node)).or_default().push(key);
    }
    let mut running = HashSet::new();
    for (node, clients) in by_node {
        for some in clients.chunks(AT_ONCE) {
            let answer = if node == raft.id() {
                broker.countdowns(some.to_vec()).await
            } else {
                let kind = QueryKind::Countdown;
                let asked = raft.peers().query(node, kind, encode(some), ANSWER_LIMIT).await;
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
    fn session_timer_query_round_trips_and_is_rejected_if_truncated() {
        let clients = vec![("a".into(), 7), ("".into(), 1)];
        let question = encode(&clients);
        assert_eq!(decode(&question), Some(clients));
        assert_eq!(decode(&question[..question.len() - 1]), None);
    }
}
