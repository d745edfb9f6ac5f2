//! Wills between nodes. The session directory keeps the will of a connection that has ended until it is
//! out; the next connection of its client waits for that, wherever it is.

use std::sync::Arc;
use std::time::Duration;

use spanmq_mqtt::BrokerHandle;
use spanmq_mqtt::ports::OrphanedWill;
use spanmq_raft::{LEASE, LeaseTime, RaftNode};
use spanmq_session::codec::decode_message;
use spanmq_state::command::{Holder, SessionCommand};
use spanmq_state::{Command, Epoch, NodeId};

/// Pauses between two looks at the directory: the first one, and the longest.
const PAUSES: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(50));
/// How long a node may be without a connection to this one before it counts as dead.
const GONE: Duration = Duration::from_millis(600);

/// A will that is not out yet.
struct UnsentWill {
    node: NodeId,
    left: OrphanedWill,
}

/// The instance of the broker that a client connects to.
pub(crate) struct LocalInstance {
    pub(crate) home: NodeId,
    pub(crate) broker: Option<BrokerHandle>,
    /// The client's connection that ended with the last server of the home.
    pub(crate) inherited: Option<Epoch>,
}

/// How long the next connection waits for a will of `node`: in the end that one is without a lease, and
/// leaves the will to others.
fn wait_limit(is_connected: bool) -> Duration {
    if is_connected { LEASE } else { GONE }
}

/// Waits until the wills of a client's connections before `epoch` are out. Yields those that their nodes
/// cannot publish any more.
pub(crate) async fn former(
    raft: RaftNode,
    own: LocalInstance,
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
                let state = raft.peers().state(will.node);
                return waited
                    >= wait_limit(
                        will.node == raft.id() || state.is_some_and(|state| state.borrow().is_up()),
                    );
            }
            // Otherwise of an earlier run, or the client has said goodbye since.
            let publishes = |broker: &BrokerHandle| {
                waited < LEASE && broker.publishes_will(&client_id, will.left.epoch)
            };
            !own.broker.as_ref().is_some_and(publishes)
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
    let waiting = wills.map(|(epoch, will)| {
        let left = OrphanedWill { epoch, message: will.will.message.clone() };
        UnsentWill { node: will.node, left }
    });
    waiting.collect()
}

/// Whether the will is from before this instance served its home.
fn is_inherited(own: &LocalInstance, will: &OrphanedWill) -> bool {
    let message = decode_message(&will.message.0, spanmq_clock::Instant::now(), Duration::ZERO);
    let is_older =
        |broker: &BrokerHandle| message.is_ok_and(|it| it.timestamp_ms < broker.serves_since_ms());
    Some(will.epoch) == own.inherited || own.broker.as_ref().is_some_and(is_older)
}

/// The client's new node publishes what another node or an earlier run has left. A will that this run does
/// not publish has been taken back by its client.
async fn take(
    raft: &RaftNode,
    own: &LocalInstance,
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
            "wills of a lost node"
        );
    }
    left.into_iter().map(|will| will.left).collect()
}

/// Ends the connection of `previous` by `end`, as another node has claimed its client. If no will of it
/// is on its way then, the directory has one that its client has taken back, or that is out already.
pub(crate) async fn end_former(
    raft: &RaftNode,
    home: NodeId,
    broker: &BrokerHandle,
    client_id: &Arc<str>,
    previous: Holder,
    end: impl Future<Output = ()>,
) {
    // Without a lease this node leaves wills to others.
    let had_lease = raft.lease_held();
    end.await;
    let is_ours = previous.node == home && had_lease && raft.lease_held();
    if !is_ours || broker.publishes_will(client_id, previous.epoch) {
        return;
    }
    let is_kept = {
        let state = raft.state();
        state.sessions().wills_of(client_id).any(|(epoch, _)| epoch == previous.epoch)
    };
    if is_kept {
        done(raft, client_id, previous.epoch).await;
    }
}

async fn done(raft: &RaftNode, client_id: &Arc<str>, epoch: Epoch) {
    let command = SessionCommand::WillDone { client_id: client_id.clone(), epoch };
    if let Err(error) = raft.propose(vec![Command::Session(command)]).await {
        tracing::debug!(%error, ?client_id, "a will stays in the directory");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_may_still_publish_is_waited_for_until_its_lease_has_ended() {
        assert_eq!(wait_limit(true), LEASE);
        assert!(wait_limit(false) < LEASE, "nobody waits that long for a dead one");
    }
}
