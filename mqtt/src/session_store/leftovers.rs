//! The form in which the journal keeps the group messages of an ended session (decision 100).
//!
//! They are the queue of an *owner*: a session without a client, whose name no client can have. Mirrors,
//! cleaning and recovery treat it like any other.

use std::sync::Arc;

use spanmq_session::{
    InboxEntry, JournalOp, Message, MessageId, OpList, QoS, SessionExpiry, SessionMeta,
    SubscriptionIds,
};
use spanmq_topic::SharedFilter;

/// No client ID contains NUL [MQTT-1.5.4-2].
const PREFIX: &str = "\0\0group ";

/// One message of an owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leftover {
    pub(crate) seq: u64,
    pub(crate) message: MessageId,
    pub(crate) size: u32,
}

/// The messages of one owner, which are all for one group.
#[derive(Debug)]
pub(crate) struct LeftoverQueue {
    pub(crate) filter: Arc<SharedFilter>,
    pub(crate) entries: Vec<Leftover>,
    /// The bodies of the first entries, if the journal may not keep them.
    pub(crate) loaded: Vec<Option<Arc<Message>>>,
}

pub(crate) fn new_owner() -> Arc<str> {
    format!("{PREFIX}{:032x}", rand::random::<u128>()).into()
}

pub(super) fn is_owner(name: &str) -> bool {
    name.starts_with(PREFIX)
}

impl LeftoverQueue {
    pub(crate) const fn new(filter: Arc<SharedFilter>) -> Self {
        Self { filter, entries: Vec::new(), loaded: Vec::new() }
    }

    /// Returns the message's sequence number.
    pub(crate) fn push(&mut self, message: MessageId, size: u32) -> u64 {
        let seq = self.entries.len() as u64;
        self.entries.push(Leftover { seq, message, size });
        seq
    }

    /// The owner's whole state.
    pub(crate) fn ops(&self) -> impl Iterator<Item = JournalOp> {
        let expiry = SessionExpiry::Never;
        let meta = SessionMeta { epoch: 0, owner: None, expiry, offline_since_ms: None };
        let enqueued = |&Leftover { seq, message, size }: &Leftover| {
            // The next member's subscription decides on these.
            let (qos, retain, ids) = (QoS::AtLeastOnce, false, SubscriptionIds::None);
            let shared = Some(self.filter.clone());
            JournalOp::Enqueued(InboxEntry { seq, message, size, qos, retain, ids, shared })
        };
        [JournalOp::Meta(meta)].into_iter().chain(self.entries.iter().map(enqueued))
    }

    /// The inverse of [`Self::ops`]. `None` if no message is left.
    pub(super) fn of(reduced: OpList) -> Option<Self> {
        let mut queue = None;
        for op in reduced.into_ops() {
            if let JournalOp::Enqueued(entry) = op
                && let InboxEntry { seq, message, size, shared: Some(filter), .. } = entry
            {
                let queue = queue.get_or_insert_with(|| Self::new(filter));
                queue.entries.push(Leftover { seq, message, size });
            }
        }
        queue
    }
}
