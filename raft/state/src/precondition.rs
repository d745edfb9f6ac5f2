//! Makes a group of commands conditional on the revision of what their author has read (decision 96).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::{AccessKind, Revision};

/// Something that has a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// The access record with this name.
    Record(AccessKind, Arc<str>),
    /// The setting with this key.
    Setting(Arc<str>),
    /// The link with this name.
    Link(Arc<str>),
}

/// Skips the commands that follow it, unless its subject has the expected revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    pub subject: Subject,
    /// The expected revision; 0 if the subject must not exist.
    pub revision: Revision,
    /// The number of commands that depend on it. A batch may continue with other proposals.
    pub commands: usize,
}
