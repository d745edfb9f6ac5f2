//! Implements the broker's `Peers` trait.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use spanmq_mqtt::ports::{
    BoxFuture, Done, Forward, OrphanedWill, Outcomes, Peers, Pipe, Placement,
};
use spanmq_raft::RaftNode;
use spanmq_state::{Epoch, NodeId};
use spanmq_transport::{HomeRouter, PeerPort};

use crate::sessions::event_order::EventOrder;
use crate::sessions::placer::Placer;
use crate::sessions::wills;

/// The connections that ended when a home lost its previous primary. The new primary must publish
/// their wills.
pub(crate) type Inherited = Arc<OnceLock<HashMap<Arc<str>, Epoch>>>;

/// Lets the broker instance that serves one home reach the other homes. All instances on a node
/// share its outbound queues to peers.
pub(crate) struct InstancePeers {
    pub(crate) raft: RaftNode,
    pub(crate) router: Arc<HomeRouter>,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) port: Arc<PeerPort>,
    pub(crate) placer: Arc<Placer>,
    pub(crate) events: Arc<EventOrder>,
    pub(crate) home: NodeId,
    pub(crate) inherited: Inherited,
}

impl Peers for InstancePeers {
    fn forward(&self, worker: u16, home: NodeId, batch: Vec<Forward>, done: Done<Outcomes>) {
        self.port.forward(worker, home, batch, done);
    }

    fn is_on_peer(&self, home: NodeId) -> bool {
        self.router.is_on_peer(home)
    }

    fn place(&self, client_id: &str, resumes: bool, is_persistent: bool) -> Placement {
        self.placer.place(client_id, resumes, is_persistent)
    }

    fn relay(&self, to: NodeId, handshake: Bytes) -> BoxFuture<Option<Box<dyn Pipe>>> {
        self.port.relay(to, handshake)
    }

    fn former_events(&self, client_id: Arc<str>, epoch: Epoch) -> BoxFuture<()> {
        Box::pin(self.events.clone().former(self.home, client_id, epoch))
    }

    fn former_wills(&self, client_id: Arc<str>, epoch: Epoch) -> BoxFuture<Vec<OrphanedWill>> {
        let raft = &self.raft;
        if raft.try_state().is_some_and(|it| it.sessions().wills_of(&client_id).next().is_none()) {
            return Box::pin(std::future::ready(Vec::new()));
        }
        let raft = raft.clone();
        let handle = self.router.served().get(&self.home).map(|it| it.home.clone());
        // Look up the wills on the `node` runtime instead of this worker, because locking the
        // replicated state may block briefly.
        let own = wills::LocalInstance {
            home: self.home,
            handle,
            inherited: self.inherited.get().and_then(|all| all.get(&client_id)).copied(),
        };
        let asked = self.runtime.spawn(wills::former(raft, own, client_id, epoch));
        Box::pin(async move { asked.await.unwrap_or_default() })
    }
}
