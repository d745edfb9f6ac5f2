//! Commands for users, API keys and ACL overrides. `spanmq-access` interprets the records; here
//! they are opaque texts with a revision.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::changes::Event;
use crate::types::{AccessKind, Revision, SecretText};

/// A change to a user, an API key or an ACL override.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessCommand {
    /// Adds or replaces a record.
    Put {
        /// The kind of record: user, API key or ACL override. Each kind has its own table.
        kind: AccessKind,
        /// The record's key, unique among the records of its `kind`.
        name: Arc<str>,
        /// The record as JSON text. It contains password hashes, never passwords.
        record: SecretText,
        /// Fail if the record already exists.
        create_only: bool,
        /// If set, fail unless the record has this revision.
        expected: Option<Revision>,
    },
    /// Deletes a record.
    Delete {
        /// The kind of record: user, API key or ACL override. Each kind has its own table.
        kind: AccessKind,
        /// The record's key, unique among the records of its `kind`.
        name: Arc<str>,
        /// If set, fail unless the record has this revision.
        expected: Option<Revision>,
    },
}

/// The result of an [`AccessCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessReply {
    /// The record was written or deleted.
    Done {
        /// Raft index of the change.
        revision: Revision,
    },
    /// The record already exists and `create_only` was set.
    AlreadyExists,
    /// The record does not exist.
    NotFound,
    /// The revision is not the expected one.
    Conflict {
        /// The record's current revision.
        revision: Revision,
    },
}

impl AccessCommand {
    /// The event that announces this change, if nodes have to act on it.
    pub(crate) fn event(&self) -> Option<Event> {
        let (Self::Put { kind, name, .. } | Self::Delete { kind, name, .. }) = self;
        match kind {
            AccessKind::User if name.starts_with("ban/") => Some(Event::Ban { name: name.clone() }),
            AccessKind::User if name.starts_with("mqtt/") => {
                Some(Event::User { name: name.clone() })
            }
            AccessKind::Acl => Some(Event::Rules { name: name.clone() }),
            AccessKind::User | AccessKind::ApiKey => None,
        }
    }
}
