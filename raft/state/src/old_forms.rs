//! What only the Raft logs of earlier releases hold: two commands, and the rules of lower feature
//! levels. A node replays such a log after its upgrade, and must reach the state that its writer had.
//!
//! Nothing can create these commands except by decoding them, and no rule here applies from
//! [`FEATURES_MIN`](crate::command::FEATURES_MIN) on. A leader may still have to send the entries to
//! a member that lags, so they can be encoded again.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::changes::Changes;
use crate::command::{Limits, RetainedReply, SessionReply};
use crate::retained::{self, Retained, Stamp, Timing};
use crate::types::{Epoch, Millis, Opaque};
use crate::{Home, Sessions};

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
}

impl OldRules {
    pub(crate) fn at(level: u32) -> Self {
        Self {
            hands_over_sessions: level < 9,
            refuses_remount: level < 10,
            keeps_routes_at_limit: level < 10,
            forgets_copies: level < 11,
            forgets_expired_wills: level < 11,
        }
    }

    /// Whether a claim may take a session out of the home with this record.
    pub(crate) fn may_hand_over(self, home: Option<&Home>) -> bool {
        self.hands_over_sessions && home.is_none_or(|it| !it.has_mirrors() && it.server == it.id)
    }
}

/// A retained write or deletion of 0.2.0 and 0.3.0, in which only remote writes could be superseded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    topic: Arc<str>,
    /// The encoded message; `None` deletes the retained message.
    message: Option<Opaque>,
    expiry_at_ms: Option<Millis>,
    stamp: Stamp,
    /// Whether the write is ignored if a later write or deletion is stored.
    yields: bool,
}

impl Write {
    pub(crate) fn apply(
        &self,
        all: &mut Retained,
        index: u64,
        limits: &Limits,
        changes: &mut Changes,
    ) -> RetainedReply {
        let &Self { ref topic, ref message, expiry_at_ms, stamp, yields } = self;
        if yields && all.stamp(topic).is_some_and(|it| stamp.is_superseded(Timing::Remote, &it)) {
            return RetainedReply::Done { revision: index, replaced: 0 };
        }
        retained::note_date(changes, &stamp);
        all.write(limits, retained::Write { index, topic, message, expiry_at_ms, stamp })
    }

    /// The topic and its message, unless this is a deletion.
    pub(crate) fn value(&self) -> Option<(&Arc<str>, &Opaque)> {
        Some((&self.topic, self.message.as_ref()?))
    }
}

/// The end of a hand-over of 0.1.0 and 0.2.0: the claimant has the session, and becomes its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installed {
    client_id: Arc<str>,
    /// The claim's epoch.
    epoch: Epoch,
    /// Whether the previous owner was unreachable, and so still has the session's queue.
    is_without_owner: bool,
}

impl Installed {
    pub(crate) fn apply(&self, sessions: &mut Sessions) -> SessionReply {
        let &Self { ref client_id, epoch, is_without_owner } = self;
        let Some(session) = sessions.get(client_id) else { return SessionReply::Unknown };
        let previous = session.owner;
        match &session.claim {
            Some(claim) if claim.holder.epoch == epoch => {}
            // Either this command is a duplicate, or the claim itself has changed the owner.
            None if previous.epoch == epoch => return SessionReply::Done,
            _ => return SessionReply::Stale { current: session.newest_epoch() },
        }
        sessions.install(client_id);
        if is_without_owner {
            sessions.shards.of_mut(client_id).update(client_id, |it| it.add_orphan(previous));
        }
        SessionReply::Done
    }
}

/// Decodes an old command from a tuple of its fields.
#[cfg(test)]
pub(crate) fn decoded<T: serde::de::DeserializeOwned>(fields: impl Serialize) -> T {
    crate::codec::decode(&crate::codec::encode(&fields)).unwrap()
}
