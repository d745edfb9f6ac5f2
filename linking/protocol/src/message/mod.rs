//! The payloads sent over a link: control operations and message records
//! (docs/dev/link-protocol.md#forwarding).
//!
//! This module validates incoming payloads and encodes outgoing ones. The state machines decide the
//! effect of each operation.
#![deny(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::arithmetic_side_effects
)]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic))]

mod batch;
mod bundle;
mod compact;
mod control;
mod decode;
mod headers;
mod record;
#[cfg(test)]
mod tests;

pub(crate) use batch::entry_bytes;
pub use batch::{BATCH_ENTRIES_MAX, BatchLimits, Batches};
pub use bundle::{
    BUNDLE_OFFER, Bundle, CODES, RECEIVE_MAXIMUM, messages_in, read_codes, unbundle, write_codes,
};
pub use compact::{COMPACT_OFFER, LastTexts, compact_topic, in_terms, is_compact};
pub(crate) use control::encode_batch;
pub use control::{ActorInit, ActorInitAck, ControlOp, Heartbeat, InitResult, RouteBatch};
pub use headers::{MessageProperties, Publisher};
pub use record::{MessageRecord, Qos, Sender};

use crate::term::TermError;
use std::sync::Arc;

/// The link protocol version that this build speaks. It is encoded under map key 14.
pub const PROTOCOL_VERSION: i64 = 1;
/// Maximum number of entries in an incoming route batch (K2).
pub const BATCH_ENTRIES_ACCEPTED_MAX: usize = 10_000;
/// Maximum length in bytes of a remote actor's name. The name is a node name, or `ps-routes-v1` for
/// the actor that announces the routes of persistent sessions.
pub const ACTOR_BYTES_MAX: usize = 512;

/// A decoded message, with the number of unexpected bytes that followed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Received<T> {
    pub message: T,
    /// Number of bytes after the payload's Erlang term. They are ignored with a warning (W-52).
    pub trailing_bytes: usize,
}

/// Identifies a replicated route: the wanted filter, and an ID for the subscription behind it
/// (docs/dev/link-protocol.md#routes).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RouteKey {
    /// Intersection of the subscription with the link's topics.
    pub filter: Arc<str>,
    /// Identifies the subscription that caused the route. The cluster that receives the route
    /// treats it as opaque.
    pub id: Arc<str>,
}

impl RouteKey {
    pub fn new(filter: &str, id: &str) -> RouteKey {
        RouteKey { filter: filter.into(), id: id.into() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RouteAction {
    Add,
    Delete,
}

/// One route operation.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RouteOp {
    pub action: RouteAction,
    pub key: RouteKey,
}

impl RouteOp {
    pub fn add(filter: &str, id: &str) -> RouteOp {
        RouteOp { action: RouteAction::Add, key: RouteKey::new(filter, id) }
    }

    pub fn delete(filter: &str, id: &str) -> RouteOp {
        RouteOp { action: RouteAction::Delete, key: RouteKey::new(filter, id) }
    }
}

/// Why a payload is not a valid message of the protocol.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    #[error("the payload is not an acceptable term")]
    Term(#[from] TermError),
    #[error("the payload is not a map")]
    NotAMap,
    #[error("the operation is missing or not text")]
    NoOperation,
    #[error("operation {0:?} is not known")]
    UnknownOperation(String),
    #[error("field {0} is missing or has the wrong type")]
    BadField(&'static str),
    #[error("a route entry is malformed")]
    BadRoute,
    #[error("a batch has more than {BATCH_ENTRIES_ACCEPTED_MAX} routes")]
    TooManyRoutes,
    #[error("the payload is not a message record")]
    NotARecord,
}
