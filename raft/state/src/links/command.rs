//! Commands about link configurations.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::{NodeId, Revision, SecretText};

/// A proposed link configuration, already validated by `linking/protocol`. The replicated state
/// reads only the fields beside `config`, and does not parse `config` itself.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkSpec {
    /// The remote cluster's name. It is the link's key and cannot change (C-1, C-4).
    pub name: Arc<str>,
    /// The remote's address, as configured. A URL may contain secrets.
    #[debug(skip)]
    pub server: Arc<str>,
    /// The MQTT client ID, with the default (the local cluster name) filled in.
    pub clientid: Arc<str>,
    /// Whether the link is enabled. Overrides an `enable` inside `config`.
    pub enable: bool,
    /// The whole configuration as JSON text, secrets included.
    pub config: SecretText,
    /// The link's count of configuration changes, as imported from a file or backup. It replaces
    /// the stored count only if it is higher (C-12).
    pub counter: u64,
}

/// A change to the list of links. A command can require a revision (the Raft index of the last
/// change), which makes REST writes linearizable (P6).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkCommand {
    /// Appends a link.
    Create(LinkSpec),
    /// Replaces a link. The name in the REST path takes precedence (C-4), so the proposer puts it
    /// into `spec.name`.
    Update {
        /// The new configuration.
        spec: LinkSpec,
        /// If set, fail unless the link has this revision.
        expected: Option<Revision>,
    },
    /// Removes a link, and the actors and routes learnt from its remote.
    Delete {
        name: Arc<str>,
        /// If set, fail unless the link has this revision.
        expected: Option<Revision>,
    },
    /// Atomically replaces the whole link list.
    ReplaceAll {
        /// The new list, in order.
        links: Vec<LinkSpec>,
        /// If set, fail unless the list has this revision.
        expected: Option<Revision>,
    },
    /// Enables or disables a link (docs/linking.md).
    SetEnabled { name: Arc<str>, enabled: bool },
    /// Pauses or resumes a link. A paused link buffers messages but does not send them.
    SetPaused { name: Arc<str>, paused: bool },
}

/// The result of a [`LinkCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkReply {
    /// The change was applied.
    Done {
        /// The link's new revision, or that of the list of links after a `Delete` or `ReplaceAll`.
        revision: Revision,
        /// The link's count of configuration changes; 0 after a `Delete` or `ReplaceAll`.
        counter: u64,
    },
    /// The command would change nothing, so the link keeps its revision and its count of
    /// configuration changes (C-15).
    Unchanged {
        /// The current revision.
        revision: Revision,
    },
    /// A link of that name exists.
    AlreadyExists { name: Arc<str> },
    /// No link of that name.
    NotFound { name: Arc<str> },
    /// Refused: the link, or the list of links, does not have the revision that the command
    /// expected.
    Conflict {
        /// The current revision.
        revision: Revision,
    },
    /// Another link has the same server and client id (W-4).
    SameConnection {
        /// The name of the conflicting link.
        other: Arc<str>,
    },
    /// The same name occurs twice in a `ReplaceAll` (C-1).
    Duplicate { name: Arc<str> },
    /// The link has the name of the local cluster (C-3).
    LinkToSelf,
    /// The number of links would exceed `links_max`.
    TooMany { limit: u32 },
}

/// A change in the links of a member's configuration file. Its reply is a [`LinkReply`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkFileCommand {
    /// The member has recorded its file, so the file lacks each link for which there was no `Has`.
    Recorded { node: NodeId },
    /// The file has this link. Stores `spec` and `record` together, or neither.
    Has {
        node: NodeId,
        name: Arc<str>,
        /// Digests of the link's settings in the file.
        record: SecretText,
        /// The new configuration of the stored link, if it changes.
        spec: Option<LinkSpec>,
        /// The revision of the stored link; `None` if there must be none.
        expected: Option<Revision>,
    },
    /// The link was removed from the file.
    Dropped { node: NodeId, name: Arc<str> },
}
