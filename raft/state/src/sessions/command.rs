//! Commands for the session directory, which maps each client ID to the node that owns its session.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::{Epoch, Holder, Millis, NodeId, Opaque};

/// A connection's will message, with the data that another node needs to publish it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Will {
    /// The will topic. It is authorised again when the will is published (A6).
    pub topic: Arc<str>,
    /// Will delay interval; 0 = at once.
    pub delay_s: u32,
    /// The encoded will message. The `mqtt` crate ensures that it is at most 64 KiB (L8).
    pub message: Opaque,
    /// When the will's connection ended, by the cluster clock. It is not encoded with the will, so
    /// only [`SessionCommand::DateWill`] sets it.
    #[serde(skip)]
    pub ended_ms: Option<Millis>,
}

/// Whether the will is published or discarded when a connection ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WillAction {
    /// Discard the will, as after a DISCONNECT with reason 0x00.
    Discard,
    /// Publish the will after its delay or when the session ends, whichever is first. It stays in
    /// the directory until [`SessionCommand::WillDone`].
    Publish,
    /// Like `Publish`, with a delay of at least [`DEFERRED_WILL_S`]: the broker closed the
    /// connection to move it, and expects the client back.
    Defer,
}

/// How long a client has to reconnect after a planned move before its will is published, in seconds.
pub const DEFERRED_WILL_S: u32 = 30;

/// One subscription of a persistent session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The filter as the client sent it, including any `$share/…` prefix.
    pub filter: Arc<str>,
    /// The options byte of MQTT 5.0 §3.8.3.1. Its two highest bits, which are reserved there, mark a
    /// suspended subscription, and a resumed one that has not got its retained messages yet.
    pub options: u8,
    /// Subscription identifier.
    pub id: Option<u32>,
}

impl Subscription {
    const SUSPENDED: u8 = 0x80;
    const OWED_RETAINED: u8 = 0x40;

    /// Whether the access rules deny the subscription at present, so that it must draw no messages.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.options & Self::SUSPENDED != 0
    }

    /// This subscription, marked as suspended or not.
    #[must_use]
    pub fn suspended(self, is_suspended: bool) -> Self {
        let flag = if is_suspended { Self::SUSPENDED } else { 0 };
        Self { options: self.options & !Self::SUSPENDED | flag, ..self }
    }

    /// Whether the subscription has resumed, and has not got its retained messages yet.
    #[must_use]
    pub fn is_owed_retained(&self) -> bool {
        self.options & Self::OWED_RETAINED != 0
    }

    /// This subscription, marked as owed its retained messages or not.
    #[must_use]
    pub fn owed_retained(self, is_owed: bool) -> Self {
        let flag = if is_owed { Self::OWED_RETAINED } else { 0 };
        Self { options: self.options & !Self::OWED_RETAINED | flag, ..self }
    }
}

/// One change of the subscriptions of a persistent session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubscriptionChange {
    /// Adds a subscription, or replaces the one with the same filter.
    Put(Subscription),
    /// Removes the subscription with this filter.
    Remove(Arc<str>),
}

/// A change to the session directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionCommand {
    /// A client connects at `node`, and becomes the owner of its client ID.
    Claim {
        client_id: Arc<str>,
        /// The node that claims the session.
        node: NodeId,
        /// Whether to discard any existing session.
        clean_start: bool,
        /// The client's authenticated identity. It must equal that of an existing session (A6).
        principal: Arc<str>,
        /// Session expiry after the connection ends; `u32::MAX` = never.
        expiry_s: u32,
        /// Whether the session outlives the connection (`expiry_s > 0`, or 3.1.1 without clean
        /// session).
        persistent: bool,
        /// Will of this connection.
        will: Option<Will>,
        /// The time of the connect, by the proposer's clock.
        at_ms: Millis,
    },
    /// Only in the logs of earlier releases.
    Installed(crate::old_forms::Installed),
    /// Cancels a pending claim, which a hand-over of an earlier release has left. The current owner
    /// keeps the session.
    Abandon {
        client_id: Arc<str>,
        /// The claim's epoch.
        epoch: Epoch,
    },
    /// Changes the subscriptions of a persistent session. Refused as stale while a claim is
    /// pending, because the claimant has already read them.
    Subscriptions {
        client_id: Arc<str>,
        /// The owner's epoch.
        epoch: Epoch,
        /// The changes, applied in order.
        changes: Vec<SubscriptionChange>,
    },
    /// The client's connection has ended. A non-persistent session ends with it.
    Detached {
        client_id: Arc<str>,
        /// The owner's epoch.
        epoch: Epoch,
        /// The time of the disconnect, by the proposer's clock. Session expiry counts from here.
        at_ms: Millis,
        /// The final session expiry interval (DISCONNECT may have changed it); 0 ends the session.
        expiry_s: u32,
        /// Whether to publish or discard the will.
        will: WillAction,
    },
    /// Ends the session, on behalf of its owner or an operator.
    End {
        client_id: Arc<str>,
        /// The owner's epoch.
        epoch: Epoch,
        /// Whether to publish or discard the will.
        will: WillAction,
        /// The time at which the session ended, by the proposer's clock.
        at_ms: Millis,
    },
    /// Ends a session that the leader found to be expired. Ignored if the client has reconnected.
    Expire {
        client_id: Arc<str>,
        /// The session's epoch at the time when the leader found it expired.
        epoch: Epoch,
        /// The time of the expiry check, by the leader's clock.
        at_ms: Millis,
    },
    /// Removes a pending will that was published, or was cancelled because the session resumed in
    /// time.
    WillDone {
        client_id: Arc<str>,
        /// The epoch of the connection that set the will.
        epoch: Epoch,
    },
    /// A former owner has sent its remaining queued messages to the new owner, or had none.
    OrphanDrained {
        client_id: Arc<str>,
        /// The former owner's epoch.
        epoch: Epoch,
    },
    /// Records when the connection of a will ended, unless that is known already.
    DateWill {
        client_id: Arc<str>,
        /// The epoch of the connection that set the will.
        epoch: Epoch,
        /// The date, by the cluster clock.
        ended_ms: Millis,
    },
    /// Adds an offline session from a backup. Refused as stale if the client ID has a session.
    Restore {
        client_id: Arc<str>,
        /// The home that takes the session.
        node: NodeId,
        /// The identity that owns the session (A6).
        principal: Arc<str>,
        /// Session expiry; `u32::MAX` = never.
        expiry_s: u32,
        /// The time of the restore, by the proposer's clock. Session expiry counts from here.
        at_ms: Millis,
        subscriptions: Vec<Subscription>,
    },
}

/// The result of a [`SessionCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionReply {
    /// The claim was accepted.
    Claimed {
        /// The new epoch, which the claimant includes in all its writes.
        epoch: Epoch,
        /// The previous owner, if any. It must close its connection (reason 0x8E).
        previous: Option<Holder>,
        /// Whether the client resumes an existing session.
        session_present: bool,
        /// Whether the claimant is the owner. False only for a [hand-over](crate::old_forms).
        installed: bool,
        /// The subscriptions of the resumed session.
        subscriptions: Vec<Subscription>,
    },
    /// The claim was refused, because the session belongs to another authenticated identity (A6).
    /// Nothing changed.
    PrincipalDiffers,
    /// The command was applied.
    Done,
    /// The command's epoch is not the current one; nothing changed.
    Stale {
        /// The newest epoch: that of a pending claim, or else the owner's.
        current: Epoch,
    },
    /// No such session, pending will or former owner; nothing changed.
    Unknown,
}
