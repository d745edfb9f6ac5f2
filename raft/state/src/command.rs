//! What can be proposed, and what comes back: the log entries of the control group.
//!
//! Whatever needs a time or a random value carries it, put there by the proposer: `apply` has
//! neither. A command names one filter, one client id or one link, so that the state can later be
//! split into several groups.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::{CodecError, decode, encode};
use crate::types::{Incarnation, NodeId};

pub use crate::access::command::{AccessCommand, AccessReply};
pub use crate::alarms::command::{AlarmCommand, AlarmReply};
pub use crate::cluster::command::{ClusterCommand, ClusterReply, Limits, Member};
pub use crate::links::command::{LinkCommand, LinkReply, LinkSpec};
pub use crate::remote::command::{ActorRef, RemoteCommand, RemoteOp, RemoteReply};
pub use crate::retained::command::{RetainedCommand, RetainedRef, RetainedReply};
pub use crate::routes::command::{RouteChange, RouteCommand, RouteReply};
pub use crate::sessions::command::{
    Handover, SessionCommand, SessionReply, Subscription, SubscriptionChange, Will, WillFate,
};
pub use crate::types::Holder;

/// The version of the commands below. A batch of another version is not applied; see
/// [`Batch::is_supported`].
pub const COMMAND_VERSION: u16 = 1;

/// The highest feature level that this build can apply. It grows with each release that has commands
/// which the one before does not know; [`Command::level`] says which. The cluster's own level follows
/// when all members are there, and only then are these commands proposed: so two releases run together.
pub const FEATURES: u32 = 8;

/// The feature level from which on batches have numbers.
pub const NUMBERED_LEVEL: u32 = 2;

/// The feature level from which on several numbered batches may share a log entry.
pub const JOINT_LEVEL: u32 = 3;

/// The feature level from which on a node serves clients that connect to others.
pub const CARRIED_LEVEL: u32 = 4;

/// The feature level from which on session journals have copies on other nodes.
pub const HOMES_LEVEL: u32 = 5;

/// The feature level that brings MQTT links, prefixes, transit and stamped retained messages.
pub const CROSSING_LEVEL: u32 = 6;

/// The feature level from which on a node admits invited sites.
pub const SITES_LEVEL: u32 = 7;

/// The feature level that brings bans, mountpoints, revoked join tokens, offline members in the routes of groups, and
/// the classes, caps and demand of links.
pub const BANS_LEVEL: u32 = 8;

/// One log entry: commands applied together, in order. openraft's `D`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// Format of the commands, [`COMMAND_VERSION`].
    pub version: u16,
    /// Applied in this order at one index. Shared by the proposer, the log and all who read that.
    pub commands: Arc<Vec<Command>>,
}

impl Batch {
    /// A batch of the present version.
    #[must_use]
    pub fn new(commands: Vec<Command>) -> Self {
        Self { version: COMMAND_VERSION, commands: Arc::new(commands) }
    }

    /// The numbered batches in it, each with its number in front.
    pub fn parts(&self) -> impl Iterator<Item = &[Command]> {
        self.commands.chunk_by(|_, next| !matches!(next, Command::Numbered(_)))
    }

    /// Whether this build can apply the batch. A node that meets a newer one in its log must stop:
    /// skipping it would let its state differ from the others' (P9). Proposers prevent this
    /// by looking at the cluster's feature level first.
    #[must_use]
    pub fn is_supported(&self) -> bool {
        self.version == COMMAND_VERSION
    }
}

impl From<Command> for Batch {
    fn from(command: Command) -> Self {
        Self::new(vec![command])
    }
}

/// What a proposal gives back: one reply per command, in order. openraft's `R`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The raft index of the entry; 0 for entries that carry no batch (blank, membership).
    pub index: u64,
    /// As many as commands; empty for entries that carry no batch.
    pub replies: Vec<Reply>,
}

/// One change of the replicated state. The order of the variants is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Members, settings, feature level.
    Cluster(ClusterCommand),
    /// Topic filter → nodes.
    Route(RouteCommand),
    /// Client id → owner.
    Session(SessionCommand),
    /// Link configurations.
    Link(LinkCommand),
    /// What remote clusters told us they want.
    Remote(RemoteCommand),
    /// Retained messages.
    Retained(RetainedCommand),
    /// Users, API keys, ACL overrides.
    Access(AccessCommand),
    /// Alarms.
    Alarm(AlarmCommand),
    /// Whose the commands behind it are, up to the next of these, so that they count once.
    Numbered(Numbered),
}

impl Command {
    /// The feature level from which on a cluster takes this command.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Self::Cluster(ClusterCommand::Refound { .. }) => 1,
            Self::Numbered(_) => NUMBERED_LEVEL,
            Self::Retained(RetainedCommand::Write { .. }) => CROSSING_LEVEL,
            Self::Cluster(ClusterCommand::PutHome(_) | ClusterCommand::RemoveHome { .. }) => {
                HOMES_LEVEL
            }
            _ => 0,
        }
    }
}

/// The answer to one [`Command`], of the same area.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// To [`Command::Cluster`].
    Cluster(ClusterReply),
    /// To [`Command::Route`].
    Route(RouteReply),
    /// To [`Command::Session`].
    Session(SessionReply),
    /// To [`Command::Link`].
    Link(LinkReply),
    /// To [`Command::Remote`].
    Remote(RemoteReply),
    /// To [`Command::Retained`].
    Retained(RetainedReply),
    /// To [`Command::Access`].
    Access(AccessReply),
    /// To [`Command::Alarm`].
    Alarm(AlarmReply),
    /// The batch has a version this build does not know; nothing was changed.
    UnsupportedVersion {
        /// The version found.
        version: u16,
    },
    /// To [`Command::Numbered`].
    Numbered {
        /// Where the batch was applied: an earlier index when it came twice, 0 when nobody was to ask
        /// any more. Then all commands of the batch have this reply.
        index: u64,
    },
}

/// A batch as it lies in the log.
#[must_use]
pub fn encode_batch(batch: &Batch) -> Vec<u8> {
    encode(batch)
}

/// The batch in `bytes`.
///
/// # Errors
/// [`CodecError`] when the bytes are anything else. Look at [`Batch::is_supported`] afterwards.
pub fn decode_batch(bytes: &[u8]) -> Result<Batch, CodecError> {
    decode(bytes)
}

/// Replies as they travel from the leader to the proposer.
#[must_use]
pub fn encode_applied(applied: &Applied) -> Vec<u8> {
    encode(applied)
}

/// The replies in `bytes`.
///
/// # Errors
/// [`CodecError`] when the bytes are anything else.
pub fn decode_applied(bytes: &[u8]) -> Result<Applied, CodecError> {
    decode(bytes)
}

/// Whose the commands behind it are. It says that they count once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Numbered {
    /// The member that proposes.
    pub node: NodeId,
    /// Of that member; numbers begin anew with each.
    pub incarnation: Incarnation,
    /// Grows from batch to batch. A lower one never comes to the log for the first time behind a
    /// higher one.
    pub number: u64,
    /// The proposer has heard what all lower ones led to, or no longer asks.
    pub awaited: u64,
}
