//! Implements the broker's `Peers` trait.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use spanmq_mqtt::ports::{
    BUSY, BoxFuture, Done, Forward, OrphanedWill, Outcome, Outcomes, Peers, Pipe,
};
use spanmq_state::{Epoch, NodeId};

use super::{Batch, PeerPort};
use crate::wiring::relay;
use crate::wiring::sessions::wills;

/// The connections that ended when a home lost its previous primary. The new primary must publish
/// their wills.
pub(crate) type Inherited = Arc<OnceLock<HashMap<Arc<str>, Epoch>>>;

/// One broker instance's access to the other homes. All instances share the node's peer queues.
pub(crate) struct InstancePeers {
    pub(crate) port: Arc<PeerPort>,
    pub(crate) home: NodeId,
    pub(crate) inherited: Inherited,
}

impl Peers for InstancePeers {
    fn is_replicated(&self, home: NodeId) -> bool {
        self.port.common.raft.state().cluster().home(home).is_some_and(|it| it.is_replicated())
    }

    fn forward(&self, node: NodeId, batch: Vec<Forward>, done: Done<Outcomes>) {
        let refused = self.port.queue(node).try_send(Batch::encode(batch, done));
        if let Err(refused) = refused {
            let batch = refused.into_inner();
            self.port.common.refused.add(batch.messages() as u64);
            batch.done.answer(Outcomes::All(Outcome::Refused(BUSY)));
        }
    }

    fn node_of(&self, client_id: &str) -> Option<NodeId> {
        relay::node_of(&self.port.common.raft, self.home, client_id)
    }

    fn relay(&self, to: NodeId, handshake: Bytes) -> BoxFuture<Option<Box<dyn Pipe>>> {
        Box::pin(self.port.relays.open_pipe(to, handshake))
    }

    fn former_wills(&self, client_id: Arc<str>, epoch: Epoch) -> BoxFuture<Vec<OrphanedWill>> {
        let raft = &self.port.common.raft;
        if raft.try_state().is_some_and(|it| it.sessions().wills_of(&client_id).next().is_none()) {
            return Box::pin(std::future::ready(Vec::new()));
        }
        let raft = raft.clone();
        let broker =
            self.port.common.router.served.borrow().get(&self.home).map(|it| it.broker.clone());
        // Run on the `node` runtime, because the state lock may block briefly.
        let own = wills::LocalInstance {
            home: self.home,
            broker,
            inherited: self.inherited.get().and_then(|all| all.get(&client_id)).copied(),
        };
        let asked = self.port.runtime.spawn(wills::former(raft, own, client_id, epoch));
        Box::pin(async move { asked.await.unwrap_or_default() })
    }
}
