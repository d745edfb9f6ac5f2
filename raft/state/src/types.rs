//! Types that all areas of the state share: IDs, times, and texts that must not be printed.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The Raft node ID of a cluster member.
pub type NodeId = u64;

/// A fencing token for the ownership of a client ID. It increases with each claim, so that a late
/// write of an earlier owner can be distinguished from one of the current owner
/// (docs/guarantees.md).
pub type Epoch = u64;

/// A number that increases with each restart of a node or remote actor, and fences its earlier
/// incarnations.
pub type Incarnation = u64;

/// Wall-clock milliseconds since 1970, read by the proposer. `apply` never reads a clock.
pub type Millis = u64;

/// The Raft index at which an item last changed. The REST API shows it as `revision`.
pub type Revision = u64;

/// A text that may hold secrets (link passwords, password hashes). Printing it shows only its size.
#[derive(
    Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Debug,
)]
#[serde(transparent)]
#[debug("*** ({} bytes)", _0.len())]
pub struct SecretText(Arc<str>);

impl SecretText {
    /// Wraps `text`.
    pub fn new(text: impl Into<Arc<str>>) -> Self {
        Self(text.into())
    }

    /// The secret text. Keep it out of logs and API responses (A9).
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

/// Bytes that the state stores without interpreting them, such as an encoded message.
#[derive(Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize, derive_more::Debug)]
#[serde(transparent)]
#[debug("{} bytes", _0.len())]
pub struct Opaque(pub Bytes);

impl Opaque {
    /// Wraps `bytes`.
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// Size in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the length is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The kind of an access control record in the replicated state: user, API key or ACL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AccessKind {
    /// MQTT and dashboard users, by name; password hashed.
    User,
    /// API keys, by id; secret hashed.
    ApiKey,
    /// ACL overrides, by scope.
    Acl,
}

/// A node that owns or claims a session, and its epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Holder {
    pub node: NodeId,
    /// The epoch of the node's claim. The node includes it in its changes to the session, so that
    /// changes from an earlier owner can be rejected.
    pub epoch: Epoch,
}
