//! The handlers that other crates register for queries and wires.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use spanmq_port::{RequestError, WireHandler};

use crate::types::NodeId;

type HandlerFuture = Pin<Box<dyn Future<Output = Result<Bytes, RequestError>> + Send>>;
type QueryHandler = Arc<dyn Fn(NodeId, Bytes) -> HandlerFuture + Send + Sync>;

/// The query and wire handlers that other crates have registered.
#[derive(Default)]
pub(crate) struct Handlers {
    queries: RwLock<HashMap<u16, QueryHandler>>,
    wires: RwLock<Option<Arc<dyn WireHandler>>>,
}

impl Handlers {
    pub(crate) fn set_query(&self, kind: u16, handler: QueryHandler) {
        self.queries.write().insert(kind, handler);
    }

    pub(crate) fn query(&self, kind: u16) -> Option<QueryHandler> {
        self.queries.read().get(&kind).cloned()
    }

    pub(crate) fn set_wires(&self, handler: Arc<dyn WireHandler>) {
        *self.wires.write() = Some(handler);
    }

    pub(crate) fn wires(&self) -> Option<Arc<dyn WireHandler>> {
        self.wires.read().clone()
    }
}
