//! What only the Raft logs of earlier releases hold: two commands, and the rules of lower feature
//! levels. A node replays such a log after its upgrade, and must reach the state that its writer had.
//!
//! No other crate can create these commands except by decoding them, and no rule here applies from
//! [`FEATURES_MIN`](crate::command::FEATURES_MIN) on. A leader may still have to send the entries to
//! a member that lags, so they can be encoded again.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::{Epoch, Millis, Opaque};

/// How a command was applied differently at a lower feature level.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OldRules {
    /// Up to 0.2.0: a single session could move to another home, by a claim and then [`Installed`]. Only
    /// the homes' mirrors showed that a cluster has had three members.
    pub(crate) hands_over_sessions: bool,
    /// Up to 0.3.0: a user was refused if its session had another mountpoint.
    pub(crate) refuses_remount: bool,
    /// Up to 0.3.0: a remote at its limit of routes could not delete any.
    pub(crate) keeps_routes_at_limit: bool,
    /// Up to 0.4.0: a retained write did not remember the value that a link had copied before it.
    pub(crate) forgets_copies: bool,
    /// Up to 0.4.0: an expired will left no tombstone.
    pub(crate) forgets_expired_wills: bool,
    /// Up to 0.5.0: the second deletion of a copied user left the marker of the first unchanged.
    pub(crate) keeps_first_marker: bool,
}

impl OldRules {
    pub(crate) fn at(level: u32) -> Self {
        Self {
            hands_over_sessions: level < 9,
            refuses_remount: level < 10,
            keeps_routes_at_limit: level < 10,
            forgets_copies: level < 11,
            forgets_expired_wills: level < 11,
            keeps_first_marker: level < 12,
        }
    }
}

/// A retained write or deletion of 0.2.0 and 0.3.0, in which only remote writes could be superseded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write<Stamp> {
    pub(crate) topic: Arc<str>,
    /// The encoded message; `None` deletes the retained message.
    pub(crate) message: Option<Opaque>,
    pub(crate) expiry_at_ms: Option<Millis>,
    pub(crate) stamp: Stamp,
    /// Whether the write is ignored if a later write or deletion is stored.
    pub(crate) yields: bool,
}

/// The end of a hand-over of 0.1.0 and 0.2.0: the claimant has the session, and becomes its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installed {
    pub(crate) client_id: Arc<str>,
    /// The claim's epoch.
    pub(crate) epoch: Epoch,
    /// Whether the previous owner was unreachable, and so still has the session's queue.
    pub(crate) is_without_owner: bool,
}

/// Decodes an old command from a tuple of its fields.
#[cfg(test)]
pub(crate) fn decoded<T: serde::de::DeserializeOwned>(fields: impl Serialize) -> T {
    crate::codec::decode(&crate::codec::encode(&fields)).unwrap()
}
