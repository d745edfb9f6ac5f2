//! The connections that the directory has for this node, against those that are there.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use spanmq_mqtt::{BrokerHandle, UNCLAIMED, expiry_clock_ms};
use spanmq_raft::RaftNode;
use spanmq_state::command::{Holder, SessionCommand, WillFate};
use spanmq_state::{Command, Epoch, NodeId, Sessions};

/// How often a node looks whether its lease was gone.
const LOOK: Duration = Duration::from_millis(250);
/// Looks between two presence syncs: a proposal without an answer may have left something behind.
const LOOKS: u32 = 240;
/// Clients told of at a time.
const AT_ONCE: usize = 256;

/// Runs until the node stops. A node without its lease may be taken for dead: its routes are
/// collected then, and in time its clients ended.
pub(crate) async fn follow(
    raft: RaftNode,
    home: NodeId,
    broker: BrokerHandle,
    lost_after: Duration,
) {
    // The clients of a lost member have `cluster.lost_after` to come back before their wills are due.
    let is_lost = || home != raft.id() && raft.state().cluster().member(home).is_some();
    let waiting = async {
        while is_lost() {
            tokio::time::sleep(LOOK).await;
        }
    };
    let _ = tokio::time::timeout(lost_after, waiting).await;
    let lease = raft.lease();
    let (mut known, mut alone) = (lease.lapses(), raft.is_alone());
    let mut after_start = true;
    loop {
        call(&raft, home, &broker, std::mem::take(&mut after_start)).await;
        for _ in 0..LOOKS {
            tokio::time::sleep(LOOK).await;
            // The first other member is told who is connected here.
            let joined = std::mem::replace(&mut alone, raft.is_alone()) && !alone;
            if joined {
                break;
            }
            let now = lease.lapses();
            if now != known {
                known = now;
                tracing::info!("the lease is back: routes and clients of this node are told again");
                broker.announce_routes();
                break;
            }
        }
    }
}

/// One comparison, in both directions.
async fn call(raft: &RaftNode, me: NodeId, broker: &BrokerHandle, after_start: bool) {
    let here: HashMap<Arc<str>, Epoch> = broker.connected().await.into_iter().collect();
    let alone = raft.is_alone();
    let is_forgotten = |sessions: &Sessions, client_id: &str, epoch: Epoch| {
        if epoch == UNCLAIMED && alone {
            return false;
        }
        sessions.get(client_id).is_none_or(|session| {
            let mine = session.owner == Holder { node: me, epoch };
            mine && session.claim.is_none() && session.detached_at_ms.is_some()
        })
    };
    // Some pointers; whoever is in `here` and still connected is in it.
    let sessions = raft.state().sessions().clone();
    let forgotten = here.iter().filter(|(id, epoch)| is_forgotten(&sessions, id, **epoch));
    let forgotten: Vec<_> = forgotten.map(|(id, epoch)| (id.clone(), *epoch)).collect();
    for some in forgotten.chunks(AT_ONCE) {
        let tell = |(client_id, epoch): &(Arc<str>, Epoch)| {
            let (broker, client_id, epoch) = (broker.clone(), client_id.clone(), *epoch);
            async move { broker.confirm_presence(client_id, epoch).await }
        };
        // It may have come back through another node while the ones before it were told.
        let state = raft.state().sessions().clone();
        let some = some.iter().filter(|(id, epoch)| is_forgotten(&state, id, *epoch));
        some.map(tell).collect::<tokio::task::JoinSet<()>>().join_all().await;
    }
    let mut ended = Vec::new();
    for (client_id, epoch, expiry_s) in sessions.attached_to(me) {
        let is_here = here.get(&client_id) == Some(&epoch);
        if !is_here && !broker.is_connected(&client_id, epoch).await {
            let (at_ms, will) = (expiry_clock_ms(), WillFate::Publish);
            let detached = SessionCommand::Detached { client_id, epoch, at_ms, expiry_s, will };
            ended.push(Command::Session(detached));
        }
    }
    if !ended.is_empty() {
        tracing::info!(count = ended.len(), "connections of this node have ended unnoticed");
    }
    for portion in spanmq_state::portions(ended) {
        // Without a quorum they stay until the next call.
        if after_start {
            super::lost_clients::detach(raft, broker, portion).await;
        } else {
            // Their workers have published the events.
            let _ = raft.propose(portion).await;
        }
    }
}
