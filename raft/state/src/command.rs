//! The commands in the Raft log, and their replies.
//!
//! `apply` has no clock and no randomness, so the proposer puts any time or random value into the
//! command. A command refers to one filter, one client ID or one link, so that the state can later
//! be split across several Raft groups.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::{CodecError, decode, encode};
use crate::precondition::Subject;
use crate::types::{Incarnation, NodeId, Revision};

pub use crate::access::command::{AccessCommand, AccessReply};
pub use crate::alarms::command::{AlarmCommand, AlarmReply};
pub use crate::cluster::command::{
    ClusterCommand, ClusterReply, FEATURES, FEATURES_MIN, Limits, Member,
};
pub use crate::links::command::{LinkCommand, LinkFileCommand, LinkReply, LinkSpec};
pub use crate::precondition::Precondition;
pub use crate::region::RegionReply;
pub use crate::region_command::RegionCommand;
pub use crate::remote::command::{ActorRef, RemoteCommand, RemoteOp, RemoteReply};
pub use crate::retained::command::{RetainedCommand, RetainedRef, RetainedReply};
pub use crate::routes::command::{RouteChange, RouteCommand, RouteReply};
pub use crate::sessions::command::{
    DEFERRED_WILL_S, SessionCommand, SessionReply, Subscription, SubscriptionChange, Will,
    WillAction,
};
pub use crate::types::Holder;

/// The version of the commands below. A batch of another version is not applied; see
/// [`Batch::is_supported`].
pub const COMMAND_VERSION: u16 = 1;

/// One log entry: commands that are applied together, in order. This is openraft's request type
/// `D`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// Format of the commands, [`COMMAND_VERSION`].
    pub version: u16,
    /// The commands, applied in this order at one log index. Shared between the proposer, the log
    /// and its readers.
    pub commands: Arc<Vec<Command>>,
}

impl Batch {
    /// Creates a batch with the current `COMMAND_VERSION`.
    #[must_use]
    pub fn new(commands: Vec<Command>) -> Self {
        Self { version: COMMAND_VERSION, commands: Arc::new(commands) }
    }

    /// Splits this log entry into the batches that were combined in it. Each starts with a
    /// `Command::Numbered` header, which gives its proposer and sequence number.
    pub fn parts(&self) -> impl Iterator<Item = &[Command]> {
        self.commands.chunk_by(|_, next| !matches!(next, Command::Numbered(_)))
    }

    /// Whether the batch may change members, settings, links or access records. The commands that
    /// follow from the clients' traffic do not.
    #[must_use]
    pub fn configures(&self) -> bool {
        self.commands.iter().any(|command| match command {
            Command::Cluster(_) | Command::Link(_) | Command::Remote(_) | Command::Access(_) => {
                true
            }
            Command::LinkFile(_) => true,
            Command::Region(command) => matches!(command, RegionCommand::Copy { .. }),
            Command::Route(_)
            | Command::Session(_)
            | Command::Retained(_)
            | Command::Alarm(_)
            | Command::Require(_)
            | Command::Numbered(_) => false,
        })
    }

    /// Whether this build can apply the batch. A node that finds a newer version in its log must
    /// stop, because skipping the entry would make its state diverge (P9). Proposers prevent this
    /// by checking the cluster's feature level first.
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

impl std::fmt::Display for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} commands", self.commands.len())
    }
}

/// The result of a proposal: one reply per command, in order. This is openraft's response type `R`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The raft index of the entry; 0 for entries that carry no batch (blank, membership).
    pub index: u64,
    /// One reply per command; empty for entries without a batch.
    pub replies: Vec<Reply>,
}

/// One change of the replicated state. The order of the variants is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Members, settings, feature level.
    Cluster(ClusterCommand),
    /// A change to the route table (topic filter → nodes).
    Route(RouteCommand),
    /// A change to the session directory (client ID → owner).
    Session(SessionCommand),
    /// Link configurations.
    Link(LinkCommand),
    /// The actors and routes that remote clusters have announced.
    Remote(RemoteCommand),
    /// Retained messages.
    Retained(RetainedCommand),
    /// Users, API keys, ACL overrides.
    Access(AccessCommand),
    Alarm(AlarmCommand),
    /// A header that identifies the commands after it, up to the next such header, so that they are
    /// applied only once.
    Numbered(Numbered),
    /// Connections and logins that concern other regions.
    Region(RegionCommand),
    /// A change in the links of a member's configuration file.
    LinkFile(LinkFileCommand),
    /// A condition for the commands that follow it.
    Require(Precondition),
}

impl Command {
    /// A precondition, followed by `commands`. They are applied only if `subject` has `revision`.
    #[must_use]
    pub fn if_unchanged(
        subject: Subject,
        revision: Revision,
        mut commands: Vec<Self>,
    ) -> Vec<Self> {
        let condition = Precondition { subject, revision, commands: commands.len() };
        commands.insert(0, Self::Require(condition));
        commands
    }

    /// The change to the session directory that this command makes for a client of this cluster.
    #[must_use]
    pub fn of_session(&self) -> Option<&SessionCommand> {
        match self {
            Self::Session(command)
            | Self::Region(RegionCommand::Connect { claim: command, .. }) => Some(command),
            _ => None,
        }
    }
}

/// The result of one [`Command`]. The variant matches that of the command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The reply to [`Command::Cluster`].
    Cluster(ClusterReply),
    /// The reply to [`Command::Route`].
    Route(RouteReply),
    /// The reply to [`Command::Session`].
    Session(SessionReply),
    /// The reply to [`Command::Link`] and [`Command::LinkFile`].
    Link(LinkReply),
    /// The reply to [`Command::Remote`].
    Remote(RemoteReply),
    /// The reply to [`Command::Retained`].
    Retained(RetainedReply),
    /// The reply to [`Command::Access`].
    Access(AccessReply),
    /// The reply to [`Command::Alarm`].
    Alarm(AlarmReply),
    /// The batch has a version this build does not know; nothing was changed.
    UnsupportedVersion {
        /// The version of the batch.
        version: u16,
    },
    /// The reply to [`Command::Numbered`].
    Numbered {
        /// The log index at which the batch was applied; for a duplicate, that of the original. 0
        /// if the batch was skipped because its proposer no longer waits for it; every command of
        /// the batch then gets this reply.
        index: u64,
    },
    /// The reply to [`Command::Region`], except for a connect.
    Region(RegionReply),
    /// The reply to a [`Command::Require`] that holds.
    Satisfied,
    /// The reply to a [`Command::Require`] that fails, and to each command that it skips.
    Outdated {
        /// The subject's revision; 0 if it does not exist.
        revision: Revision,
    },
}

/// Encodes a batch for the Raft log.
#[must_use]
pub fn encode_batch(batch: &Batch) -> Vec<u8> {
    encode(batch)
}

/// Decodes a batch from the Raft log.
///
/// # Errors
/// [`CodecError`] if the bytes are not a valid batch. On success, the caller must still check
/// [`Batch::is_supported`].
pub fn decode_batch(bytes: &[u8]) -> Result<Batch, CodecError> {
    decode(bytes)
}

/// Encodes the replies that the leader sends to the proposer.
#[must_use]
pub fn encode_applied(applied: &Applied) -> Vec<u8> {
    encode(applied)
}

/// Decodes the replies that the leader sent to the proposer.
///
/// # Errors
/// [`CodecError`] if the bytes are not valid replies.
pub fn decode_applied(bytes: &[u8]) -> Result<Applied, CodecError> {
    decode(bytes)
}

/// Identifies a batch by its proposer and sequence number, so that a retried batch is applied only
/// once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Numbered {
    /// The proposing member.
    pub node: NodeId,
    /// The proposer's incarnation. Sequence numbers restart with each incarnation.
    pub incarnation: Incarnation,
    /// The batch's sequence number. Batches first appear in the log in ascending order of this
    /// number.
    pub number: u64,
    /// The lowest batch sequence number whose replies the proposer still waits for. The replies
    /// that are stored to answer retries of earlier batches can be discarded.
    pub awaited: u64,
}
