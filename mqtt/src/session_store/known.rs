//! What the session directory says of this node's sessions when it starts. The journal may know less:
//! with `durability = memory` nothing is written to it, and a full disk takes nothing.

use std::sync::Arc;

use spanmq_session::{JournalOp, Limits, Session, SessionExpiry, SessionMeta};

use crate::ports::{KnownSession, from_stored};

/// A session that goes on from an earlier run of the node.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) session: Session,
    /// The journal has it so; else it is to be written anew.
    pub(crate) is_written: bool,
}

impl KnownSession {
    /// The entry of a client; none if its session ends with its connection.
    #[must_use]
    pub fn of(client_id: &Arc<str>, entry: &spanmq_state::Session) -> Option<Self> {
        let meta = SessionMeta {
            epoch: entry.owner.epoch,
            owner: Some(entry.principal.clone()),
            expiry: SessionExpiry::from_v5(Some(entry.expiry_s), None),
            offline_since_ms: entry.detached_at_ms,
        };
        entry.persistent.then(|| Self {
            client_id: client_id.clone(),
            meta,
            subscriptions: entry.subscriptions().to_vec(),
        })
    }

    /// Whether the session went on behind these ops, and nobody wrote that down.
    pub(super) fn is_newer(&self, ops: &[JournalOp]) -> bool {
        let epoch = ops.iter().find_map(|op| match op {
            JournalOp::Meta(meta) => Some(meta.epoch),
            _ => None,
        });
        epoch.is_none_or(|epoch| epoch < self.meta.epoch)
    }

    /// The session where the journal has nothing of it.
    pub(super) fn recover(self, limits: &Arc<Limits>) -> Option<Recovered> {
        let client_id = self.client_id.clone();
        let session = Session::replay(client_id, limits.clone(), self.ops(Vec::new()), |_| None);
        Some(Recovered { session: session.ok()?, is_written: false })
    }

    /// The session of now, with what waits in an earlier form of it: that was acknowledged.
    pub(super) fn ops(self, earlier: Vec<JournalOp>) -> Vec<JournalOp> {
        let subscriptions = self.subscriptions.iter().filter_map(from_stored);
        let subscribed = |(filter, options)| JournalOp::Subscribed { filter, options };
        let waits = earlier.into_iter().filter(|op| {
            !matches!(
                op,
                JournalOp::Meta(_) | JournalOp::Subscribed { .. } | JournalOp::Unsubscribed(_)
            )
        });
        let meta = [JournalOp::Meta(self.meta)];
        meta.into_iter().chain(subscriptions.map(subscribed)).chain(waits).collect()
    }
}

/// No client id has it [MQTT-1.5.4-2].
pub(crate) const LATE_MESSAGES_MARK: char = '\0';

/// Whether a recovered session is none, but what waits for one that left.
pub(crate) fn is_late_messages_id(client_id: &str) -> bool {
    client_id.starts_with(LATE_MESSAGES_MARK)
}
