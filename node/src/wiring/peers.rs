//! Implements the broker's traits `Peers` and `FormerConnections`.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use spanmq_mqtt::ports::{
    BoxFuture, Done, FormerConnections, Forward, OrphanedWill, Outcomes, Peers, Pipe, Placement,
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

/// Lets the broker reach the homes of the cluster.
pub(crate) struct NodePeers {
    pub(crate) router: Arc<HomeRouter>,
    pub(crate) port: Arc<PeerPort>,
    pub(crate) placer: Arc<Placer>,
}

/// Finds the earlier connections of a client that connects to one home.
pub(crate) struct FormerPort {
    pub(crate) raft: RaftNode,
    pub(crate) router: Arc<HomeRouter>,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) events: Arc<EventOrder>,
    pub(crate) home: NodeId,
    pub(crate) inherited: Inherited,
}

impl Peers for NodePeers {
    fn forward(
        &self,
        home: NodeId,
        batch: Vec<Forward>,
        now: spanmq_clock::Instant,
        done: Done<Outcomes>,
    ) {
        self.port.forward(home, batch, now, done);
    }

    fn when_drained(&self, home: NodeId, done: Done<()>) {
        self.port.when_drained(home, done);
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
}

impl FormerConnections for FormerPort {
    fn events(&self, client_id: Arc<str>, epoch: Epoch) -> BoxFuture<()> {
        Box::pin(self.events.clone().former(self.home, client_id, epoch))
    }

    fn wills(&self, client_id: Arc<str>, epoch: Epoch) -> BoxFuture<Vec<OrphanedWill>> {
        let raft = &self.raft;
        if raft.try_state().is_some_and(|it| it.sessions().wills_of(&client_id).next().is_none()) {
            return Box::pin(std::future::ready(Vec::new()));
        }
        let raft = raft.clone();
        let handle = self.router.served().get(&self.home).map(|it| it.home.clone());
        // Look up the wills on the `node` runtime instead of this worker, because locking the
        // replicated state may block briefly.
        let own = wills::OwnHome {
            home: self.home,
            handle,
            inherited: self.inherited.get().and_then(|all| all.get(&client_id)).copied(),
        };
        let asked = self.runtime.spawn(wills::former(raft, own, client_id, epoch));
        Box::pin(async move { asked.await.unwrap_or_default() })
    }
}
