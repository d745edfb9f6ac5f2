//! Relays clients that connect to one node but have their session on another. Their bytes travel
//! over a dedicated wire (`mqtt/src/connection/relay.rs`).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_mqtt::ports;
use spanmq_port::Pipes;
use spanmq_raft::RaftNode;
use spanmq_state::NodeId;
use spanmq_state::command::RELAY_LEVEL;
use spanmq_supervisor::Supervisor;
use tokio::sync::watch;

use super::home_router::{Channel, HomeRouter, RelayedPipe};

/// How long a relay wire waits before it tries again, if its target node is not currently a cluster
/// member.
const MEMBER_PAUSE: Duration = Duration::from_secs(1);
/// Delay before reconnecting after a wire closes, because a starting node does not accept wires
/// yet.
const WIRE_PAUSE: Duration = Duration::from_millis(50);

/// Returns the home to relay a client to: the home of its session, if that is not `own` and accepts
/// relayed clients.
pub fn relay_target(raft: &RaftNode, own: NodeId, client_id: &str) -> Option<NodeId> {
    let node = {
        let state = raft.state();
        let session = state.sessions().get(client_id)?;
        let home = state.cluster().home(session.owner.node);
        if let Some(home) = home.filter(|home| session.persistent && home.is_replicated()) {
            return (home.id != own).then_some(home.id);
        }
        // Do not relay: a non-persistent session ends with its connection, so the client starts a
        // new one here, and a claimed session is already moving to another node.
        if !session.persistent || session.claim.is_some() {
            return None;
        }
        let member = state.cluster().member(session.owner.node)?;
        (member.id != raft.id() && member.features >= RELAY_LEVEL).then_some(member.id)?
    };
    raft.peers().state(node)?.borrow().is_up().then_some(node)
}

/// The relay wires to other homes. Each is opened when its first client arrives.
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

    /// Opens a byte stream to `node` for one relayed client, waiting until a wire to that node is
    /// available.
    pub(super) fn open_pipe(
        &self,
        node: NodeId,
        handshake: Bytes,
    ) -> impl Future<Output = Option<Box<dyn ports::Pipe>>> + Send + use<> {
        let mut wire = self.wire(node);
        async move {
            loop {
                let pipes = wire.wait_for(Option::is_some).await.ok()?.clone()?;
                if let Some(pipe) = pipes.open(handshake.clone()) {
                    return Some(Box::new(RelayedPipe(pipe)) as Box<dyn ports::Pipe>);
                }
                // The wire has just closed, so wait for the next one.
                wire.changed().await.ok()?;
            }
        }
    }
}

/// Keeps a relay wire open to a home's current primary.
async fn stay_connected(router: Arc<HomeRouter>, home: NodeId, wire: watch::Sender<Option<Pipes>>) {
    loop {
        let location = router.location(home);
        let relaying = async {
            let Some(session) = router.dial(location, Channel::Clients).await else {
                return tokio::time::sleep(MEMBER_PAUSE).await;
            };
            let (pipes, run) = Pipes::over(session);
            wire.send_replace(Some(pipes));
            run.await;
            wire.send_replace(None);
            tokio::time::sleep(WIRE_PAUSE).await;
        };
        tokio::select! {
            () = relaying => {}
            () = router.moved(home, location) => drop(wire.send_replace(None)),
        }
    }
}
