//! Recovers this node's sessions from the session directory at startup. The journal may be
//! incomplete: nothing is written to it with `durability = memory` or while the disk is full.

use std::sync::Arc;

use spanmq_session::{JournalOp, OpList, Session, SessionExpiry, SessionMeta};

use crate::ports::{KnownSession, from_stored};

/// A session recovered from an earlier run of the node.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) session: Session,
    /// True if the journal holds exactly this session state. False if the session must be written
    /// to the journal again.
    pub(crate) is_written: bool,
}

impl KnownSession {
    /// Converts a directory entry; `None` if the session ends with its connection.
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

    /// Whether the directory has a newer epoch of the session than these journal ops.
    pub(super) fn is_newer(&self, ops: &OpList) -> bool {
        let epoch = ops.iter().find_map(|op| match &*op {
            JournalOp::Meta(meta) => Some(meta.epoch),
            _ => None,
        });
        epoch.is_none_or(|epoch| epoch < self.meta.epoch)
    }

    /// Returns the journal operations that rebuild the session: its metadata and subscriptions from
    /// the directory, and its message queue from the `earlier` journal operations. The queued
    /// messages must be kept, because they were acknowledged to their publishers.
    pub(super) fn ops(self, earlier: OpList) -> OpList {
        let subscriptions = self.subscriptions.iter().filter_map(from_stored);
        let subscribed = |(filter, options)| JournalOp::Subscribed { filter, options };
        let queue_ops = earlier.into_ops().filter(|op| {
            !matches!(
                op,
                JournalOp::Meta(_) | JournalOp::Subscribed { .. } | JournalOp::Unsubscribed(_)
            )
        });
        let meta = [JournalOp::Meta(self.meta)];
        meta.into_iter().chain(subscriptions.map(subscribed)).chain(queue_ops).collect()
    }
}
