//! What the owner of the port supplies: who answers which kind of connection.

use std::{future::Future, pin::Pin, sync::Arc};

use bytes::Bytes;
use tokio::runtime::Handle;

use crate::error::RequestError;
use crate::hello::Purpose;
use crate::peer_info::PeerId;
use crate::wire::WireInbound;

/// Answers requests of one purpose (raft, query or join).
pub trait RequestHandler: Send + Sync + 'static {
    /// Answers one request. `kind` is the caller's opcode. Runs as its own task, several at a
    /// time; dropped when the caller's deadline passes (spawn what must run to its end), but not
    /// when the connection ends.
    fn handle(
        &self,
        from: PeerId,
        kind: u16,
        body: Bytes,
    ) -> impl Future<Output = Result<Bytes, RequestError>> + Send;
}

/// Takes the inbound ends of wires.
pub trait WireHandler: Send + Sync + 'static {
    /// A peer opened lane `lane`; an earlier connection of that peer and lane has been closed.
    /// Must return at once: spawn the task that reads `wire`. Dropping `wire` closes it.
    fn open(&self, from: PeerId, lane: u16, wire: WireInbound);

    /// Where the wires are read, if not on the port's runtime. Their sockets move there, so a frame
    /// changes no thread on its way to the reader, and its TLS takes no time from requests.
    fn runtime(&self) -> Option<Handle> {
        None
    }
}

impl<F: Fn(PeerId, u16, WireInbound) + Send + Sync + 'static> WireHandler for F {
    fn open(&self, from: PeerId, lane: u16, wire: WireInbound) {
        self(from, lane, wire);
    }
}

type Answer = Pin<Box<dyn Future<Output = Result<Bytes, RequestError>> + Send>>;

pub(crate) trait DynRequestHandler: Send + Sync + 'static {
    fn answer(self: Arc<Self>, from: PeerId, kind: u16, body: Bytes) -> Answer;
}

impl<H: RequestHandler> DynRequestHandler for H {
    fn answer(self: Arc<Self>, from: PeerId, kind: u16, body: Bytes) -> Answer {
        Box::pin(async move { self.handle(from, kind, body).await })
    }
}

/// What this node answers. A purpose without a handler is refused in the handshake.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Acceptor")]
pub struct Acceptor {
    raft: Option<Arc<dyn DynRequestHandler>>,
    query: Option<Arc<dyn DynRequestHandler>>,
    join: Option<Arc<dyn DynRequestHandler>>,
    wires: Option<Arc<dyn WireHandler>>,
}

impl Acceptor {
    /// Answers nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Who answers requests on raft connections.
    #[must_use]
    pub fn raft(mut self, handler: impl RequestHandler) -> Self {
        self.raft = Some(Arc::new(handler));
        self
    }

    /// Who answers queries.
    #[must_use]
    pub fn query(mut self, handler: impl RequestHandler) -> Self {
        self.query = Some(Arc::new(handler));
        self
    }

    /// Who answers nodes that are not members yet.
    #[must_use]
    pub fn join(mut self, handler: impl RequestHandler) -> Self {
        self.join = Some(Arc::new(handler));
        self
    }

    /// Who takes wires.
    #[must_use]
    pub fn wires(mut self, handler: impl WireHandler) -> Self {
        self.wires = Some(Arc::new(handler));
        self
    }

    pub(crate) fn serves(&self, purpose: Purpose) -> bool {
        match purpose {
            Purpose::Wire(_) => self.wires.is_some(),
            _ => self.requests(purpose).is_some(),
        }
    }

    pub(crate) fn requests(&self, purpose: Purpose) -> Option<Arc<dyn DynRequestHandler>> {
        match purpose {
            Purpose::Raft => self.raft.clone(),
            Purpose::Query => self.query.clone(),
            Purpose::Join => self.join.clone(),
            Purpose::Wire(_) => None,
        }
    }

    pub(crate) fn wire_handler(&self) -> Option<Arc<dyn WireHandler>> {
        self.wires.clone()
    }
}
