//! Names the logins that regions copy, and their source.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::{AccessKind, Millis, Revision, SecretText};

/// The name prefixes of the records that are copied. The cluster's rules are the one record `rules`.
const COPIED: [(AccessKind, &str); 4] = [
    (AccessKind::User, "mqtt/"),
    (AccessKind::User, "ban/"),
    (AccessKind::Acl, "built_in_database/"),
    (AccessKind::Acl, "rules"),
];

/// The cluster whose logins this one copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginSource {
    /// Its name, which is also that of the link.
    pub region: Arc<str>,
    /// A cluster that was rebuilt has another ID.
    pub cluster_id: u128,
    /// Its [checkpoint](crate::Access::checkpoint) for the logins that it has sent last.
    /// [`Revision::MAX`] once it has returned with an older state.
    pub revision: Revision,
    /// When the last comparison was complete, by this cluster's clock; 0 before the first.
    pub compared_ms: Millis,
}

/// What the link with a source's name says about logins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceLink {
    /// Its `logins_from` names its remote.
    Copying,
    /// It has no `logins_from`.
    Unset,
    /// It does not exist, or names another source.
    Ended,
}

/// The source's record of one name; `None` if it has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginChange {
    pub name: Arc<str>,
    pub record: Option<SecretText>,
}

impl LoginSource {
    /// Whether logins from `next` may replace those from this source.
    #[must_use]
    pub fn admits(&self, next: &Self) -> bool {
        self.cluster_id == next.cluster_id && self.revision <= next.revision
    }

    /// Whether the source has returned with an older state, so that nothing is copied any more.
    #[must_use]
    pub fn is_rewound(&self) -> bool {
        self.revision == Revision::MAX
    }
}

/// The table of a record that regions copy; `None` for every other name.
#[must_use]
pub fn table_of(name: &str) -> Option<AccessKind> {
    let fits = |prefix: &str| name == prefix || prefix.ends_with('/') && name.starts_with(prefix);
    COPIED.iter().find(|(_, prefix)| fits(prefix)).map(|(kind, _)| *kind)
}
