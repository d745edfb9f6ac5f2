//! How the broker, the links and the API talk to the other nodes: queries with an answer, and
//! wires for messages, over the cluster port.

use std::{future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use spanmq_port::{Peer, PeerState, RequestError, Wire, WireHandler};
use tokio::{runtime::Handle, sync::watch};

use crate::{kinds::APPLICATION_KINDS, port::ClusterPort, types::NodeId};

/// A handle for communicating with the other members. Cheap to clone; usable from any thread and
/// runtime.
#[derive(Clone)]
pub struct Peers {
    pub(crate) port: Arc<ClusterPort>,
    pub(crate) handle: Handle,
}

impl Peers {
    /// Sends a query to `node` and waits for the response. Querying the local node is an error;
    /// call the handler directly instead.
    ///
    /// # Errors
    /// [`RequestError`]; after `Disconnected` and `Deadline` the request may have been carried
    /// out.
    pub async fn query(
        &self,
        node: NodeId,
        kind: impl Into<u16>,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        let (peer, kind) = (self.member(node)?, kind.into());
        // Run on the Raft runtime, which the port's timers need, whatever the caller's runtime.
        let asked = self.handle.spawn(async move { peer.query(kind, body, timeout).await });
        asked.await.unwrap_or(Err(RequestError::Disconnected))
    }

    /// As [`Peers::query`], for a request or answer that may be large: see [`Peer::transfer`].
    ///
    /// # Errors
    /// As [`Peers::query`].
    pub async fn transfer(
        &self,
        node: NodeId,
        kind: impl Into<u16>,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        let (peer, kind) = (self.member(node)?, kind.into());
        let asked = self.handle.spawn(async move { peer.transfer(kind, body, timeout).await });
        asked.await.unwrap_or(Err(RequestError::Disconnected))
    }

    fn member(&self, node: NodeId) -> Result<Peer, RequestError> {
        self.port.peer(node).ok_or_else(|| RequestError::NotConnected {
            reason: format!("node {node} is not a member"),
        })
    }

    /// Registers `handler` for queries of `kind`. It runs on the Raft threads, so it must not
    /// block. It must not hold a [`RaftNode`](crate::RaftNode) that is meant to be dropped.
    ///
    /// # Panics
    /// When `kind` is below [`APPLICATION_KINDS`], which are Raft's own.
    pub fn on_query<F, A>(&self, kind: impl Into<u16>, handler: F)
    where
        F: Fn(NodeId, Bytes) -> A + Send + Sync + 'static,
        A: Future<Output = Result<Bytes, RequestError>> + Send + 'static,
    {
        let kind = kind.into();
        assert!(kind >= APPLICATION_KINDS, "kinds below {APPLICATION_KINDS} are Raft's own");
        let handlers = self.port.handlers();
        handlers.set_query(kind, Arc::new(move |from, body| Box::pin(handler(from, body))));
    }

    /// The wire to `node` on `channel`, or `None` if `node` is not a member. Each channel must
    /// have a single owner, which is responsible for resending unacknowledged data.
    pub fn wire(&self, node: NodeId, channel: u16) -> Option<Wire> {
        self.port.peer(node).map(|peer| peer.wire(channel))
    }

    /// Registers `handler` for the wires that other nodes open.
    pub fn on_wire(&self, handler: impl WireHandler) {
        self.port.handlers().set_wires(Arc::new(handler));
    }

    /// Watches the connection state of `node`. `None` if it is not a member.
    pub fn state(&self, node: NodeId) -> Option<watch::Receiver<PeerState>> {
        self.port.peer(node).map(|peer| peer.state())
    }

    /// The members that this node reaches only through another one, each with that member.
    pub fn detours(&self) -> Vec<(NodeId, NodeId)> {
        let detour = |peer: &Peer| Some((peer.node().0, peer.via()?.0));
        self.port.peers().iter().filter_map(detour).collect()
    }

    /// IDs of the other members.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.port.peers().into_iter().map(|peer| peer.node().0).collect()
    }
}
