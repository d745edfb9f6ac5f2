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
    /// Stores a message without a date, whatever the topic has, as a restore did up to 0.5.0.
    Set {
        topic: Arc<str>,
        /// The encoded message.
        message: Opaque,
        /// When the message expires, by the proposer's clock.
        expiry_at_ms: Option<Millis>,
    },
    /// Deletes the topic's retained message for an operator, and leaves no tombstone.
    Clear { topic: Arc<str> },
    /// Removes messages that the leader found to be expired; `apply` itself has no clock.
    Expire {
        /// The expired messages.
        messages: Vec<RetainedRef>,
    },
    /// Only in the logs of earlier releases.
    Write(crate::old_forms::Write<Stamp>),
    /// Stores or deletes a retained message, unless the topic has a newer one.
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
    /// copied from there.
    Matched { link: Arc<str>, messages: Vec<RetainedRef> },
    /// Stores or deletes a message that is not published here, because it comes from a backup or was
    /// fetched from a remote. The proposer has compared it with the topic's last write, and it is
    /// superseded if there has been another since.
    Replace {
        topic: Arc<str>,
        /// The encoded message; `None` deletes the retained message.
        message: Option<Opaque>,
        expiry_at_ms: Option<Millis>,
        stamp: Stamp,
        is_will: bool,
        /// The stamp of that last write.
        seen: Option<Stamp>,
    },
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
