//! Words that every area of the state uses: ids, times, and texts that must not be printed.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A member of the cluster, as Raft numbers it.
pub type NodeId = u64;

/// One ownership of one client id. Grows with each claim, so that a late write of an earlier owner
/// can be told from a write of the present one (docs/guarantees.md).
pub type Epoch = u64;

/// Number of a run of a node or of a remote actor; older runs are void.
pub type Incarnation = u64;

/// Wall-clock milliseconds since 1970 as the proposer read them. `apply` never reads a clock.
pub type Millis = u64;

/// The raft index at which something last changed; what REST shows as `revision`.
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

    /// The text itself; keep it out of logs and answers (A9).
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

/// Bytes that the state carries without looking inside, such as an encoded message.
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

    /// Whether there is nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Which table a record is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AccessKind {
    /// MQTT and dashboard users, by name; password hashed.
    User,
    /// API keys, by id; secret hashed.
    ApiKey,
    /// ACL overrides, by scope.
    Acl,
}

/// A node that holds a session, and under which epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Holder {
    /// The node.
    pub node: NodeId,
    /// The epoch its writes carry.
    pub epoch: Epoch,
}
