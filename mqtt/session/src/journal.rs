//! The journal operations that record changes to a session, and the export of a whole session.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bincode::Encode;
use serde::{Deserialize, Serialize};
use spanmq_topic::Subscription;

use crate::{InboxEntry, Message, MessageId, SessionExpiry, SubscriptionOptions};

/// One change to a persistent session that must survive a restart.
///
/// A session writes these operations in the order of its changes; [`crate::Session::replay`] reads
/// them back. The order of the variants and their fields is the stored format of version 1.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode)]
pub enum JournalOp {
    /// Sets owner, epoch and expiry. A session's journal always begins with this operation.
    Meta(#[bincode(with_serde)] SessionMeta),
    /// A subscription was added or replaced.
    Subscribed {
        /// The topic filter, with the group name for a shared subscription.
        #[bincode(with_serde)]
        filter: Subscription,
        /// The subscription options.
        #[bincode(with_serde)]
        options: SubscriptionOptions,
    },
    /// A subscription was removed.
    Unsubscribed(#[bincode(with_serde)] Subscription),
    /// A QoS 1 or 2 message was queued. The store must hold its body.
    Enqueued(InboxEntry),
    /// A queued message was assigned a packet ID and is about to be sent.
    InFlight {
        /// The sequence number of the inbox entry.
        seq: u64,
        /// The packet ID assigned to the message.
        packet_id: u16,
    },
    /// PUBREC was received: the message body is no longer needed, but the packet ID stays in use.
    Released {
        /// The sequence number of the inbox entry.
        seq: u64,
        /// The packet ID of the flow.
        packet_id: u16,
    },
    /// The outbound QoS 1 or 2 flow is complete.
    Acked {
        /// The sequence number of the inbox entry.
        seq: u64,
        /// The packet ID of the flow, which is free again.
        packet_id: u16,
    },
    /// A queued entry was removed without being sent.
    Dropped {
        /// The sequence number of the inbox entry.
        seq: u64,
    },
    /// All destinations have accepted a QoS 2 PUBLISH from the client.
    Qos2Received {
        /// The client's packet id.
        packet_id: u16,
    },
    /// An inbound QoS 2 flow ended: PUBREL arrived, the packet ID was forgotten, or the message was
    /// refused.
    Qos2Done {
        /// The client's packet id.
        packet_id: u16,
    },
    /// A QoS 2 PUBLISH from the client is about to be routed under this message ID. It is written
    /// before any destination gets the message. If the node dies before [`Self::Qos2Received`], the
    /// client's retransmission gets the same ID, so destinations can deduplicate it.
    Qos2Begun {
        /// The client's packet id.
        packet_id: u16,
        /// The message ID used for routing.
        message: MessageId,
    },
    /// The session already received this QoS 2 message, whose publisher was never acknowledged and
    /// may retransmit it. The store derives this op from a [`Self::Enqueued`] record, so that the
    /// duplicate is detected even after that record is gone.
    Took {
        /// The ID of the message to deduplicate.
        message: MessageId,
    },
}

impl JournalOp {
    /// The sequence number of the inbox entry that this operation refers to, if any.
    #[must_use]
    pub const fn seq(&self) -> Option<u64> {
        match self {
            Self::Enqueued(entry) => Some(entry.seq),
            Self::InFlight { seq, .. }
            | Self::Released { seq, .. }
            | Self::Acked { seq, .. }
            | Self::Dropped { seq } => Some(*seq),
            _ => None,
        }
    }

    /// Whether the operation must be stored before its packet (PUBLISH, PUBREL, PUBREC or PUBCOMP)
    /// is sent, because a restart would otherwise break exactly-once delivery. A QoS 1 PUBLISH
    /// waits too, so that it keeps its packet ID through a restart.
    #[must_use]
    pub const fn goes_before_the_packet(&self) -> bool {
        matches!(
            self,
            Self::InFlight { .. }
                | Self::Released { .. }
                | Self::Qos2Received { .. }
                | Self::Qos2Done { .. }
        )
    }
    /// Whether storing the operation can be deferred. Losing it in a crash only causes a duplicate
    /// QoS 1 message or a repeated PUBREL.
    #[must_use]
    pub const fn may_wait(&self) -> bool {
        matches!(self, Self::Acked { .. })
    }
}

/// A session's metadata: its state other than subscriptions and messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionMeta {
    /// Increases each time a connection claims the client ID anywhere in the cluster, so that a
    /// copy of the session with a lower epoch is recognised as outdated.
    pub epoch: u64,
    /// The principal that created the session, and the only one that may take it over (A6). `None`
    /// for an anonymous client.
    pub owner: Option<Arc<str>>,
    /// How long the session is kept after its connection ends.
    pub expiry: SessionExpiry,
    /// When the connection ended, in Unix milliseconds; `None` while connected.
    pub offline_since_ms: Option<u64>,
}

impl SessionMeta {
    /// The time until the session expires. `None` if its client is connected or it never expires.
    #[must_use]
    pub fn time_left(&self, now_ms: u64) -> Option<Duration> {
        let offline = Duration::from_millis(now_ms.saturating_sub(self.offline_since_ms?));
        let interval = Duration::from_secs(self.expiry.interval().into());
        (self.expiry != SessionExpiry::Never).then(|| interval.saturating_sub(offline))
    }
}

/// A session packaged for a move to another worker, or a part of an old queue.
#[derive(Debug, Clone, PartialEq)]
pub struct SessionExport {
    /// The client ID of the session.
    pub client_id: Arc<str>,
    /// The session's state, as journal operations.
    pub ops: Vec<JournalOp>,
    /// The in-memory messages that `ops` refer to. Spilled messages stay in the journal.
    pub messages: Vec<Arc<Message>>,
}

impl SessionExport {
    /// The messages by their ids.
    #[must_use]
    pub fn by_id(&self) -> HashMap<MessageId, Arc<Message>> {
        self.messages.iter().map(|message| (message.id, Arc::clone(message))).collect()
    }
}
