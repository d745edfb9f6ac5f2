//! Journals late messages, so that they survive a restart. A late message arrives here for a
//! session that has moved to another node, and must be forwarded there.
//!
//! The session may move back before all of them are forwarded, so they are stored under a separate
//! name that no client ID can have. Messages that are not yet acknowledged to the sending node are
//! not stored, because that node still has them.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use spanmq_session::{InboxEntry, JournalOp, MatchedOptions, Message, SessionExpiry, SessionMeta};
use spanmq_state::NodeId;
use spanmq_topic::Subscription;

use super::LateMessage;
use crate::session_store::{LATE_MESSAGES_MARK, Records, StoreHandle};
use crate::worker::slot::Subscriptions;

pub(super) struct Journal(Option<StoreHandle>);

impl Journal {
    pub(super) fn new(store: Option<StoreHandle>) -> Self {
        Self(store)
    }

    /// Replaces what the journal stores for a session that has moved to another node: its filters,
    /// the nodes that may still send messages for it here, and the messages to forward to it.
    pub(super) fn keep<T>(
        &self,
        client_id: &str,
        subscriptions: &Subscriptions,
        pending_sources: &HashSet<NodeId>,
        waiting: &VecDeque<LateMessage<T>>,
    ) {
        let Some(store) = &self.0 else { return };
        let plain = subscriptions.iter().filter(|(of, _)| matches!(of, Subscription::Plain(_)));
        let plain = plain.cloned();
        let mut ops = vec![JournalOp::Meta(meta(pending_sources))];
        ops.extend(plain.map(|(filter, options)| JournalOp::Subscribed { filter, options }));
        let acknowledged = || waiting.iter().filter(|waiting| waiting.token.is_none());
        ops.extend(acknowledged().map(|LateMessage { message, options, kept, .. }| {
            JournalOp::Enqueued(entry(message, options, *kept))
        }));
        let mut records = Records::default();
        acknowledged().for_each(|waiting| records.body(&waiting.message));
        records.replace(name_of(client_id), ops);
        store.note(records);
    }

    /// Removes messages from the journal after they were forwarded or dropped.
    pub(super) fn given<T>(&self, client_id: &str, given: &[LateMessage<T>]) {
        let Some(store) = &self.0 else { return };
        let kept = given.iter().filter(|waiting| waiting.token.is_none());
        let dropped = kept.map(|waiting| JournalOp::Dropped { seq: waiting.kept });
        let mut records = Records::default();
        records.ops(&name_of(client_id), dropped);
        store.note(records);
    }

    pub(super) fn forget(&self, client_id: &str) {
        if let Some(store) = &self.0 {
            let mut records = Records::default();
            records.forget(name_of(client_id));
            store.note(records);
        }
    }
}

pub(super) fn entry(message: &Message, options: &MatchedOptions, seq: u64) -> InboxEntry {
    InboxEntry {
        seq,
        message: message.id,
        size: u32::try_from(message.weight()).unwrap_or(u32::MAX),
        qos: message.qos.min(options.qos),
        retain: options.retain.apply(message.retain),
        ids: options.ids.clone(),
        shared: options.shared.clone(),
    }
}

fn name_of(client_id: &str) -> Arc<str> {
    format!("{LATE_MESSAGES_MARK}{client_id}").into()
}

/// Builds session metadata that lists the nodes that may still send messages for the moved session.
/// The list goes into the `owner` field, which normally holds the client's authenticated identity.
fn meta(pending_sources: &HashSet<NodeId>) -> SessionMeta {
    let mut pending_sources: Vec<_> = pending_sources.iter().map(NodeId::to_string).collect();
    pending_sources.sort_unstable();
    let owner = Some(pending_sources.join(" ").into());
    SessionMeta { epoch: 0, owner, expiry: SessionExpiry::Never, offline_since_ms: None }
}

pub(crate) fn sources_of(meta: &SessionMeta) -> Vec<NodeId> {
    let nodes = meta.owner.as_deref().unwrap_or_default().split(' ');
    nodes.filter_map(|node| node.parse().ok()).collect()
}
