//! The handlers that other crates register for queries and wires.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use spanmq_port::{RequestError, WireHandler};

use crate::types::NodeId;

type Answer = Pin<Box<dyn Future<Output = Result<Bytes, RequestError>> + Send>>;
type QueryHandler = Arc<dyn Fn(NodeId, Bytes) -> Answer + Send + Sync>;

/// What other crates have registered.
#[derive(Default)]
pub(crate) struct Handlers {
    pub(crate) queries: RwLock<HashMap<u16, QueryHandler>>,
    pub(crate) wires: RwLock<Option<Arc<dyn WireHandler>>>,
}

impl Handlers {
    /// From now on `handler` answers queries of `kind`; a second one replaces the first.
    pub(crate) fn on_query<F, A>(&self, kind: u16, handler: F)
    where
        F: Fn(NodeId, Bytes) -> A + Send + Sync + 'static,
        A: Future<Output = Result<Bytes, RequestError>> + Send + 'static,
    {
        let handler: QueryHandler = Arc::new(move |from, body| Box::pin(handler(from, body)));
        self.queries.write().insert(kind, handler);
    }

    pub(crate) fn on_wire(&self, handler: Arc<dyn WireHandler>) {
        *self.wires.write() = Some(handler);
    }
}
