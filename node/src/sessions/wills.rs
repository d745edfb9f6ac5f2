//! Orders wills across nodes. The session directory keeps the will of a closed connection until it
//! is published, and the client's next connection waits for that on any node.

use std::sync::Arc;
use std::time::Duration;

use spanmq_mqtt::HomeHandle;
use spanmq_mqtt::ports::OrphanedWill;
use spanmq_raft::{LEASE, LeaseTime, RaftNode};
use spanmq_session::codec::decode_message;
use spanmq_state::command::{Holder, SessionCommand};
use spanmq_state::{Command, Epoch, NodeId, Opaque};

/// Initial and maximum interval between polls of the session directory.
const PAUSES: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(50));
/// How long to wait for the will of a disconnected peer before treating the peer as dead.
const GONE: Duration = Duration::from_millis(600);

/// A will that has not been published yet.
struct UnsentWill {
    node: NodeId,
    left: OrphanedWill,
}

/// The home that a client is connecting to.
pub(crate) struct OwnHome {
    pub(crate) home: NodeId,
    pub(crate) handle: Option<HomeHandle>,
    /// If the client was connected when the home lost its previous primary, the epoch of that
    /// connection. Its will was left behind by that primary.
    pub(crate) inherited: Option<Epoch>,
}

/// How long a new connection waits for another node to publish the previous will. After this time
/// that node is dead or has lost its lease, and leaves the will to others.
fn wait_limit(is_connected: bool) -> Duration {
    if is_connected { LEASE } else { GONE }
}

/// Waits until the wills of a client's connections before `epoch` are published. Returns the wills
/// that their nodes can no longer publish.
pub(crate) async fn former(
    raft: RaftNode,
    own: OwnHome,
    client_id: Arc<str>,
    epoch: Epoch,
) -> Vec<OrphanedWill> {
    let (begun, mut pause) = (LeaseTime::now(), PAUSES.0);
    loop {
        let waiting = waiting(&raft, &client_id, epoch);
        if waiting.is_empty() {
            return Vec::new();
        }
        let waited = LeaseTime::now().since(begun);
        let is_late = |will: &UnsentWill| {
            if will.node != own.home {
                let node = {
                    let state = raft.state();
                    let cluster = state.cluster();
                    cluster.member(will.node).map_or(cluster.primary_of(will.node), |it| it.id)
                };
                let is_up = || raft.peers().state(node).is_some_and(|it| it.borrow().is_up());
                return waited >= wait_limit(node == raft.id() || is_up());
            }
            // Stop waiting for a will of this home unless this broker is publishing it right now.
            // Any other will is left over from a previous run, or was cancelled.
            let publishes = |handle: &HomeHandle| {
                waited < LEASE && handle.publishes_will(&client_id, will.left.epoch)
            };
            !own.handle.as_ref().is_some_and(publishes)
        };
        if waiting.iter().all(is_late) {
            return take(&raft, &own, &client_id, waiting).await;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSES.1);
    }
}

fn waiting(raft: &RaftNode, client_id: &str, before: Epoch) -> Vec<UnsentWill> {
    let state = raft.state();
    let wills = state.sessions().wills_of(client_id).filter(|(epoch, _)| *epoch < before);
    let waiting = wills.map(|(epoch, will)| UnsentWill {
        node: will.node,
        left: OrphanedWill::new(epoch, &will.will),
    });
    waiting.collect()
}

/// Whether the will was left by an earlier primary of the home, or by an earlier run of this node.
fn is_inherited(own: &OwnHome, will: &OrphanedWill) -> bool {
    let is_older = |handle| predates(&will.message, handle);
    Some(will.epoch) == own.inherited || own.handle.as_ref().is_some_and(is_older)
}

/// Whether a will was set before `broker` began to serve its home.
fn predates(will: &Opaque, handle: &HomeHandle) -> bool {
    let message = decode_message(&will.0, spanmq_clock::Instant::now(), Duration::ZERO);
    message.is_ok_and(|it| it.timestamp_ms < handle.serves_since_ms())
}

/// Returns the wills left by another node or a previous run, which the client's new node must
/// publish. Removes the other wills from the directory: their client cancelled them with a clean
/// disconnect.
async fn take(
    raft: &RaftNode,
    own: &OwnHome,
    client_id: &Arc<str>,
    waiting: Vec<UnsentWill>,
) -> Vec<OrphanedWill> {
    let (forgotten, left): (Vec<_>, Vec<_>) = waiting
        .into_iter()
        .partition(|will| will.node == own.home && !is_inherited(own, &will.left));
    for will in forgotten {
        done(raft, client_id, will.left.epoch).await;
    }
    if let Some(first) = left.first() {
        tracing::info!(
            ?client_id,
            count = left.len(),
            epoch = first.left.epoch,
            "handling wills that their node has left behind"
        );
    }
    left.into_iter().map(|will| will.left).collect()
}

/// Runs `end` to close the connection `previous`, because another node has claimed its client ID.
/// If the broker is not publishing that connection's will afterwards, the will was cancelled or
/// already published, so it is removed from the directory. A will that an earlier primary left
/// stays there, for the client's new node to publish.
pub(crate) async fn end_former(
    raft: &RaftNode,
    home: NodeId,
    handle: &HomeHandle,
    client_id: &Arc<str>,
    previous: Holder,
    end: impl Future<Output = ()>,
) {
    // Remove the will from the directory only if this node holds its lease before and after the
    // close. Without a lease it does not publish wills, so another node must still find this one.
    let had_lease = raft.lease_held();
    end.await;
    let is_ours = previous.node == home && had_lease && raft.lease_held();
    if !is_ours || handle.publishes_will(client_id, previous.epoch) {
        return;
    }
    let is_kept = {
        let state = raft.state();
        state
            .sessions()
            .wills_of(client_id)
            .any(|(epoch, it)| epoch == previous.epoch && !predates(&it.will.message, handle))
    };
    if is_kept {
        done(raft, client_id, previous.epoch).await;
    }
}

async fn done(raft: &RaftNode, client_id: &Arc<str>, epoch: Epoch) {
    let command = SessionCommand::WillDone { client_id: client_id.clone(), epoch };
    if let Err(error) = raft.propose(vec![Command::Session(command)]).await {
        tracing::debug!(%error, ?client_id, "cannot remove a will from the directory");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_for_a_will_lasts_one_lease_if_its_node_is_reachable() {
        assert_eq!(wait_limit(true), LEASE);
        assert!(wait_limit(false) < LEASE, "the wait for a dead node is shorter");
    }
}
