//! Reconciles the connections that the session directory lists for this node with those that are
//! actually open.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use spanmq_mqtt::{BrokerHandle, UNCLAIMED, expiry_clock_ms};
use spanmq_raft::RaftNode;
use spanmq_state::command::{Holder, SessionCommand, WillAction};
use spanmq_state::{Command, Epoch, NodeId, Sessions};

/// Interval between checks for a lapse of this node's lease.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of lease checks between two periodic comparisons of the open connections with the session
/// directory. The comparisons repair stale entries left by unanswered proposals.
const CHECKS_PER_SYNC: u32 = 240;
/// Maximum number of connected clients that are registered again in the directory concurrently.
const AT_ONCE: usize = 256;

/// Reconciles the directory with the open connections, periodically and after each lapse of the
/// lease, until the node stops. The cluster may consider a node without a lease dead: it then
/// removes the node's routes, and later marks its clients as disconnected.
pub(crate) async fn follow(
    raft: RaftNode,
    home: NodeId,
    broker: BrokerHandle,
    lost_after: Duration,
) {
    // If `home` belongs to another member, first wait up to `cluster.lost_after`, so that its
    // clients can reconnect here before they are marked as disconnected and their wills are
    // published.
    let is_lost = || home != raft.id() && raft.state().cluster().member(home).is_some();
    let waiting = async {
        while is_lost() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(lost_after, waiting).await;
    let lease = raft.lease();
    let (mut known, mut alone) = (lease.lapses(), raft.is_alone());
    let mut after_start = true;
    loop {
        sync_presence(&raft, home, &broker, std::mem::take(&mut after_start)).await;
        for _ in 0..CHECKS_PER_SYNC {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // Sync as soon as a second member joins, because a single node does not register clean
            // sessions in the directory.
            let joined = std::mem::replace(&mut alone, raft.is_alone()) && !alone;
            if joined {
                break;
            }
            let now = lease.lapses();
            if now != known {
                known = now;
                tracing::info!(
                    "the lease is back: announcing this node's routes and clients again"
                );
                broker.announce_routes();
                break;
            }
        }
    }
}

/// Runs one presence sync: registers open connections that the directory lacks, and detaches those
/// that it lists but that have closed.
async fn sync_presence(raft: &RaftNode, me: NodeId, broker: &BrokerHandle, after_start: bool) {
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
    // Take a cheap clone of the directory only after listing the connected clients, so that it
    // includes the claims of all of them.
    let sessions = raft.state().sessions().clone();
    let forgotten = here.iter().filter(|(id, epoch)| is_forgotten(&sessions, id, **epoch));
    let forgotten: Vec<_> = forgotten.map(|(id, epoch)| (id.clone(), *epoch)).collect();
    for some in forgotten.chunks(AT_ONCE) {
        let confirm = |(client_id, epoch): &(Arc<str>, Epoch)| {
            let (broker, client_id, epoch) = (broker.clone(), client_id.clone(), *epoch);
            async move { broker.confirm_presence(client_id, epoch).await }
        };
        // Check against the current directory that each client is still missing, because it may
        // have reconnected to another node while earlier chunks were registered.
        let state = raft.state().sessions().clone();
        let some = some.iter().filter(|(id, epoch)| is_forgotten(&state, id, *epoch));
        some.map(confirm).collect::<tokio::task::JoinSet<()>>().join_all().await;
    }
    let mut ended = Vec::new();
    for (client_id, epoch, expiry_s) in sessions.attached_to(me) {
        let is_here = here.get(&client_id) == Some(&epoch);
        if !is_here && !broker.is_connected(&client_id, epoch).await {
            let (at_ms, will) = (expiry_clock_ms(), WillAction::Publish);
            let detached = SessionCommand::Detached { client_id, epoch, at_ms, expiry_s, will };
            ended.push(Command::Session(detached));
        }
    }
    if !ended.is_empty() {
        tracing::info!(count = ended.len(), "marking stale connections of this node as ended");
    }
    for portion in spanmq_state::portions(ended) {
        // Mark the closed connections as ended in the directory. If that fails for lack of a
        // quorum, the next sync tries again.
        if after_start {
            super::lost_clients::detach(raft, broker, portion).await;
        } else {
            // Only update the directory, because the workers have already published the
            // `disconnected` events of these clients.
            let _ = raft.propose(portion).await;
        }
    }
}
