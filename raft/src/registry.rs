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
    pub(crate) queries: RwLock<HashMap<u16, QueryHandler>>,
    pub(crate) wires: RwLock<Option<Arc<dyn WireHandler>>>,
}
