//! Keeps this node's request connections to its peers, and sends one-off requests to other nodes.

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{runtime::Handle, time::Instant};

use crate::connection;
use crate::context::PortContext;
use crate::dial::{self, chain};
use crate::error::{DialError, RequestError};
use crate::hello::Purpose;
use crate::identity::NodeId;
use crate::peer::Peer;
use crate::peer_info::PeerId;
use crate::request::{RequestClient, ResponseSink};
use crate::target::Target;
use crate::task::AbortOnDrop;

/// The peers that this node dials; a cheap handle.
#[derive(Debug, Clone)]
pub struct PeerPool {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    context: PortContext,
    runtime: Handle,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
}

impl PeerPool {
    /// An empty pool whose request connections live on the current tokio runtime.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn new(context: PortContext) -> Self {
        Self::on(context, Handle::current())
    }

    /// An empty pool whose request connections live on `runtime`.
    pub fn on(context: PortContext, runtime: Handle) -> Self {
        Self { inner: Arc::new(Inner { context, runtime, peers: Mutex::default() }) }
    }

    /// Adds a peer and starts dialling it. An existing peer is redialled if its address changed.
    pub fn add(&self, node: NodeId, name: &str, address: &str) -> Peer {
        let target =
            Target { node: Some(node), name: Some(name.to_owned()), address: address.to_owned() };
        let mut peers = self.inner.peers.lock();
        if let Some(peer) = peers.get(&node) {
            peer.set_target(Some(target));
            return peer.clone();
        }
        let peer = Peer::start(&self.inner.context, &self.inner.runtime, node, target);
        peers.insert(node, peer.clone());
        peer
    }

    /// Removes a peer: its connections close and its pending requests fail.
    pub fn remove(&self, node: NodeId) {
        if let Some(peer) = self.inner.peers.lock().remove(&node) {
            peer.set_target(None);
        }
    }

    /// Makes the pool contain exactly `members` (ID, name, address) by adding, updating and
    /// removing peers.
    pub fn set<'a>(&self, members: impl IntoIterator<Item = (NodeId, &'a str, &'a str)>) {
        let mut gone: Vec<NodeId> = self.inner.peers.lock().keys().copied().collect();
        for (node, name, address) in members {
            self.add(node, name, address);
            gone.retain(|&known| known != node);
        }
        for node in gone {
            self.remove(node);
        }
    }

    /// The peer with this id.
    pub fn get(&self, node: NodeId) -> Option<Peer> {
        self.inner.peers.lock().get(&node).cloned()
    }

    /// All peers, by id.
    pub fn all(&self) -> Vec<Peer> {
        self.inner.peers.lock().values().cloned().collect()
    }

    /// Sends one request to the node at `address` over a new connection; used for joining. Returns
    /// that node's identity (a joining node adopts its cluster ID) and the response.
    ///
    /// # Errors
    /// [`RequestError`]; `NotConnected` contains the reason if the handshake was refused.
    pub async fn ask(
        &self,
        address: &str,
        purpose: Purpose,
        kind: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Result<(PeerId, Bytes), RequestError> {
        let target = Target { node: None, name: None, address: address.to_owned() };
        let context = self.inner.context.clone();
        let deadline = Instant::now() + timeout;
        let mut asking = AbortOnDrop(
            self.inner.runtime.spawn(ask(context, target, purpose, kind, body, deadline)),
        );
        (&mut asking.0).await.unwrap_or(Err(RequestError::Disconnected))
    }

    /// Performs only the handshake with the node at `address` and returns its identity. If that
    /// node belongs to no cluster or to a different one, the error says so.
    ///
    /// # Errors
    /// [`DialError`].
    pub async fn try_handshake(&self, address: &str) -> Result<PeerId, DialError> {
        let target = Target { node: None, name: None, address: address.to_owned() };
        dial::dial(&self.inner.context, &target, Purpose::Join).await.map(|(_, peer)| peer)
    }
}

async fn ask(
    context: PortContext,
    target: Target,
    purpose: Purpose,
    kind: u16,
    body: Bytes,
    deadline: Instant,
) -> Result<(PeerId, Bytes), RequestError> {
    let dialled = tokio::time::timeout_at(deadline, dial::dial(&context, &target, purpose)).await;
    let not_connected = |reason| RequestError::NotConnected { reason };
    let (io, peer) = match dialled {
        Ok(Ok(dialled)) => dialled,
        Ok(Err(error)) => return Err(not_connected(chain(&error))),
        Err(_) => return Err(not_connected(format!("{} did not answer in time", target.address))),
    };
    let (client, outbox) = RequestClient::new(context.tuning());
    let mut sink = ResponseSink(Arc::clone(&client));
    let mut request = pin!(client.request(kind, body, deadline, Duration::ZERO));
    let answer = tokio::select! {
        answer = &mut request => answer,
        _ = connection::run(io, outbox, context.tuning(), context.counters(), &mut sink) => {
            // Fail the request, unless its response arrived just before the connection closed.
            client.close();
            request.await
        }
    };
    answer.map(|answer| (peer, answer))
}
