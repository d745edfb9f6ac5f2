//! Commands about retained messages.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Stamp, Timing, Writer};
use crate::types::{Millis, Opaque, Revision};

/// Identifies one revision of a retained message, as the leader saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedRef {
    pub topic: Arc<str>,
    /// The revision of the retained message that the leader saw. If the topic has been written
    /// since, its revision differs and the newer message is left alone.
    pub revision: Revision,
}

/// A change to the retained messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetainedCommand {
    /// Stores a message as the topic's retained message.
    Set {
        topic: Arc<str>,
        /// The encoded message.
        message: Opaque,
        /// When the message expires, by the proposer's clock.
        expiry_at_ms: Option<Millis>,
    },
    /// Deletes the topic's retained message (a retained PUBLISH with an empty payload).
    Clear { topic: Arc<str> },
    /// Removes messages that the leader found to be expired; `apply` itself has no clock.
    Expire {
        /// The expired messages.
        messages: Vec<RetainedRef>,
    },
    /// The form of [`Self::Put`] at feature levels 6 to 9, where only remote writes can be superseded.
    Write {
        topic: Arc<str>,
        /// The encoded message; `None` deletes the retained message.
        message: Option<Opaque>,
        /// When the message expires, by the proposer's clock.
        expiry_at_ms: Option<Millis>,
        /// The time and origin of the write.
        stamp: Stamp,
        /// Whether the write is ignored if a later write or deletion is already stored. Set for
        /// writes that come from another cluster.
        yields: bool,
    },
    /// Stores or deletes a retained message, unless the topic has a newer one. Requires feature level
    /// 10.
    Put {
        topic: Arc<str>,
        /// The encoded message; `None` deletes the retained message.
        message: Option<Opaque>,
        /// When the message expires, by the proposer's clock.
        expiry_at_ms: Option<Millis>,
        stamp: Stamp,
        writer: Writer,
        timing: Timing,
    },
    /// Records that the remote of a link has the same payloads as these messages, as if they had been
    /// copied from there. Requires feature level 11.
    Matched { link: Arc<str>, messages: Vec<RetainedRef> },
}

/// The result of a [`RetainedCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetainedReply {
    /// The command was applied.
    Done {
        /// The Raft index of the command, which is the revision of a message that it stored.
        revision: Revision,
        /// Number of messages that were removed or replaced.
        replaced: u32,
    },
    /// The count or byte limit would be exceeded (L8); the topic keeps its old value.
    Full {
        /// Number of retained messages currently stored.
        count: u64,
        /// Total bytes currently stored.
        bytes: u64,
    },
    /// The message exceeds the size limit for a single retained message (L8).
    TooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// The topic is not a valid topic name.
    InvalidTopic,
    /// The topic has a newer value or deletion, which stays.
    Superseded,
}
