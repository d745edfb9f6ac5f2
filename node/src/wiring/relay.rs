//! Clients that connect to one node and have their session on another: their bytes go there and back over
//! a wire of their own (`mqtt/src/connection/relay.rs`).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_mqtt::ports;
use spanmq_port::Pipes;
use spanmq_raft::RaftNode;
use spanmq_state::NodeId;
use spanmq_state::command::CARRIED_LEVEL;
use spanmq_supervisor::Supervisor;
use tokio::sync::watch;

use super::home_router::{HomeRouter, Lane, RelayedPipe};

/// Pause before it is looked again whether a node is a member.
const MEMBER_PAUSE: Duration = Duration::from_secs(1);
/// Pause behind a wire that has ended: a node that starts takes none yet.
const WIRE_PAUSE: Duration = Duration::from_millis(50);

/// The home of a client's session, if that is not `own` and takes clients that connect elsewhere.
pub(super) fn node_of(raft: &RaftNode, own: NodeId, client_id: &str) -> Option<NodeId> {
    let node = {
        let state = raft.state();
        let session = state.sessions().get(client_id)?;
        let home = state.cluster().home(session.owner.node);
        if let Some(home) = home.filter(|home| session.persistent && home.is_replicated()) {
            return (home.id != own).then_some(home.id);
        }
        // One ends with its connection, and its client begins anew here; the other one is on its way to
        // another node.
        if !session.persistent || session.claim.is_some() {
            return None;
        }
        let member = state.cluster().member(session.owner.node)?;
        (member.id != raft.id() && member.features >= CARRIED_LEVEL).then_some(member.id)?
    };
    raft.peers().state(node)?.borrow().is_up().then_some(node)
}

/// The wires to other homes, each from its first client on.
pub(super) struct Relays {
    router: Arc<HomeRouter>,
    supervisor: Supervisor,
    wires: Mutex<HashMap<NodeId, watch::Receiver<Option<Pipes>>>>,
}

impl Relays {
    pub(super) fn new(router: Arc<HomeRouter>, supervisor: Supervisor) -> Self {
        Self { router, supervisor, wires: Mutex::default() }
    }

    fn wire(&self, home: NodeId) -> watch::Receiver<Option<Pipes>> {
        let mut wires = self.wires.lock();
        let wire = wires.entry(home).or_insert_with(|| {
            let (wire, taken) = watch::channel(None);
            let router = self.router.clone();
            self.supervisor.spawn(format!("clients of node {home}"), move || {
                stay_connected(router.clone(), home, wire.clone())
            });
            taken
        });
        wire.clone()
    }

    /// Opens a connection to a node; waits while there is no wire.
    pub(super) fn carry(
        &self,
        node: NodeId,
        greeting: Bytes,
    ) -> impl Future<Output = Option<Box<dyn ports::Pipe>>> + Send + use<> {
        let mut wire = self.wire(node);
        async move {
            loop {
                let pipes = wire.wait_for(Option::is_some).await.ok()?.clone()?;
                if let Some(pipe) = pipes.open(greeting.clone()) {
                    return Some(Box::new(RelayedPipe(pipe)) as Box<dyn ports::Pipe>);
                }
                // It has ended a moment ago.
                wire.changed().await.ok()?;
            }
        }
    }
}

/// Keeps a wire to a home, wherever it is served.
async fn stay_connected(router: Arc<HomeRouter>, home: NodeId, wire: watch::Sender<Option<Pipes>>) {
    loop {
        let location = router.location(home);
        let carrying = async {
            let Some(session) = router.dial(location, Lane::Clients).await else {
                return tokio::time::sleep(MEMBER_PAUSE).await;
            };
            let (pipes, run) = Pipes::over(session);
            wire.send_replace(Some(pipes));
            run.await;
            wire.send_replace(None);
            tokio::time::sleep(WIRE_PAUSE).await;
        };
        tokio::select! {
            () = carrying => {}
            () = router.moved(home, location) => drop(wire.send_replace(None)),
        }
    }
}
