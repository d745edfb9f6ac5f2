//! The handlers that the rest of the node supplies to the cluster port, one for each kind of
//! incoming connection.

use std::{future::Future, pin::Pin, sync::Arc};

use bytes::Bytes;
use tokio::runtime::Handle;

use crate::error::RequestError;
use crate::hello::Purpose;
use crate::peer_info::PeerId;
use crate::wire::WireInbound;

/// Answers requests of one purpose (raft, query or join).
pub trait RequestHandler: Send + Sync + 'static {
    /// Handles one request; `kind` is the caller's opcode. Each request runs concurrently in its
    /// own task. The future is dropped when the caller's deadline passes (spawn any work that must
    /// complete), but not when the connection ends.
    fn handle(
        &self,
        from: PeerId,
        kind: u16,
        body: Bytes,
    ) -> impl Future<Output = Result<Bytes, RequestError>> + Send;
}

/// Receives the inbound ends of wires.
pub trait WireHandler: Send + Sync + 'static {
    /// Called when a peer opens a wire on `channel`. Any earlier wire of that peer and channel has
    /// been closed. Must not block: spawn a task that reads `wire`. Dropping `wire` closes it.
    fn open(&self, from: PeerId, channel: u16, wire: WireInbound);

    /// Whether the other methods can answer yet. Until then, a trunk is closed as soon as it opens.
    fn is_ready(&self) -> bool {
        true
    }

    /// The runtime that serves trunks and tunnels, so that a flood does not delay requests. `None`
    /// means the port's runtime.
    fn runtime(&self) -> Option<Handle> {
        None
    }

    /// The runtime that reads a peer's wires of the same kind as `channel`, so that their frames
    /// reach their consumer without a thread switch. `None` means [`Self::runtime`].
    fn reader(&self, _from: &PeerId, _channel: u16) -> Option<Handle> {
        None
    }
}

impl<F: Fn(PeerId, u16, WireInbound) + Send + Sync + 'static> WireHandler for F {
    fn open(&self, from: PeerId, channel: u16, wire: WireInbound) {
        self(from, channel, wire);
    }
}

type HandlerFuture = Pin<Box<dyn Future<Output = Result<Bytes, RequestError>> + Send>>;

pub(crate) trait DynRequestHandler: Send + Sync + 'static {
    fn answer(self: Arc<Self>, from: PeerId, kind: u16, body: Bytes) -> HandlerFuture;
}

impl<H: RequestHandler> DynRequestHandler for H {
    fn answer(self: Arc<Self>, from: PeerId, kind: u16, body: Bytes) -> HandlerFuture {
        Box::pin(async move { self.handle(from, kind, body).await })
    }
}

/// This node's handlers, one per connection purpose. A purpose without a handler is refused in the
/// handshake.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Acceptor")]
pub struct Acceptor {
    raft: Option<Arc<dyn DynRequestHandler>>,
    query: Option<Arc<dyn DynRequestHandler>>,
    join: Option<Arc<dyn DynRequestHandler>>,
    wires: Option<Arc<dyn WireHandler>>,
}

impl Acceptor {
    /// Creates an acceptor without any handlers.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the handler for requests on raft connections.
    #[must_use]
    pub fn raft(mut self, handler: impl RequestHandler) -> Self {
        self.raft = Some(Arc::new(handler));
        self
    }

    /// Sets the handler for requests on query connections.
    #[must_use]
    pub fn query(mut self, handler: impl RequestHandler) -> Self {
        self.query = Some(Arc::new(handler));
        self
    }

    /// Sets the handler for requests from nodes that are not members yet.
    #[must_use]
    pub fn join(mut self, handler: impl RequestHandler) -> Self {
        self.join = Some(Arc::new(handler));
        self
    }

    /// Sets the handler for incoming wires.
    #[must_use]
    pub fn wires(mut self, handler: impl WireHandler) -> Self {
        self.wires = Some(Arc::new(handler));
        self
    }

    pub(crate) fn serves(&self, purpose: Purpose) -> bool {
        match purpose {
            Purpose::Wire(_) => self.wires.is_some(),
            Purpose::Tunnel(_) => true,
            _ => self.requests(purpose).is_some(),
        }
    }

    pub(crate) fn requests(&self, purpose: Purpose) -> Option<Arc<dyn DynRequestHandler>> {
        match purpose {
            Purpose::Raft => self.raft.clone(),
            Purpose::Query => self.query.clone(),
            Purpose::Join => self.join.clone(),
            Purpose::Wire(_) | Purpose::Tunnel(_) => None,
        }
    }

    pub(crate) fn wire_handler(&self) -> Option<Arc<dyn WireHandler>> {
        self.wires.clone()
    }
}
