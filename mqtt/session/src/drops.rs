//! The result of delivering a message to a session, and the reasons for dropping one.

use spanmq_queue::loss::{LossCounts, LossReason};

use crate::{InboxEntry, MessageId};

/// The drops of a session that the shell has not collected yet.
#[derive(Debug, Default)]
pub(crate) struct DropLog {
    pub(crate) counts: Drops,
    /// The queued messages among them, if the shell wants to know. Boxed, because few sessions have it.
    pub(crate) listed: Option<Box<Listed>>,
    /// The acknowledged messages among them that count as lost. Boxed for the same reason.
    pub(crate) lost: Option<Box<LossCounts>>,
}

#[derive(Debug, Default)]
pub(crate) struct Listed(pub(crate) Vec<(MessageId, DropReason)>);

impl DropLog {
    pub(crate) fn add(&mut self, reason: DropReason) {
        self.counts.add(reason);
    }

    /// Counts a message that leaves the queue unsent. It is lost if its delivery has QoS 1 or 2.
    pub(crate) fn add_queued(&mut self, entry: &InboxEntry, reason: DropReason) {
        self.add_unwanted(entry.message, reason);
        if entry.qos.is_acknowledged() {
            self.lost.get_or_insert_default().add(reason.as_loss(), 1);
        }
    }

    /// Counts an expired message. It is not lost if its publisher has set that expiry.
    pub(crate) fn add_expired(&mut self, entry: &InboxEntry, is_own: bool) {
        match is_own {
            true => self.add_unwanted(entry.message, DropReason::Expired),
            false => self.add_queued(entry, DropReason::Expired),
        }
    }

    /// Counts a message of a restored subscription that the returning client has not asked for.
    pub(crate) fn add_unclaimed(&mut self, entry: &InboxEntry) {
        self.add_unwanted(entry.message, DropReason::Expired);
        let lost = self.lost.get_or_insert_default();
        lost.add(LossReason::Discarded, entry.qos.is_acknowledged().into());
    }

    fn add_unwanted(&mut self, message: MessageId, reason: DropReason) {
        self.add(reason);
        self.listed.iter_mut().for_each(|listed| listed.0.push((message, reason)));
    }
}

/// Messages that did not reach a session, counted by reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Drops([u32; DropReason::ALL.len()]);

impl Drops {
    /// Counts one dropped message.
    pub fn add(&mut self, reason: DropReason) {
        let count = &mut self.0[reason as usize];
        *count = count.saturating_add(1);
    }

    /// The number of messages dropped for this reason.
    #[must_use]
    pub fn get(&self, reason: DropReason) -> u32 {
        self.0[reason as usize]
    }

    /// Whether nothing was dropped.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|count| *count == 0)
    }

    /// Iterates over the reasons that have a non-zero count.
    pub fn iter(&self) -> impl Iterator<Item = (DropReason, u32)> + '_ {
        DropReason::ALL.iter().copied().zip(self.0).filter(|(_, count)| *count > 0)
    }
}

/// The result of delivering a message to a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivered {
    /// The message is queued in memory. Call `Session::pump` if the client is connected.
    Queued,
    /// The in-memory queue is full, so only an inbox entry is kept. The store must hold the message
    /// until [`crate::Session::refill`] requests it.
    Spilled,
    /// Like `Queued` or `Spilled`, but beyond the queue's base size, so it needs the node's room.
    Surplus {
        /// Whether only the store has the message.
        is_spilled: bool,
    },
    /// The session already received this message before the node restarted: the publisher has
    /// resent a QoS 2 PUBLISH that was never acknowledged.
    Repeat,
    /// The message was dropped for this reason, and the drop is counted.
    Dropped(DropReason),
}

/// Why a message did not reach a session. Every case is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, strum::IntoStaticStr, strum::VariantArray)]
#[repr(u8)]
#[strum(serialize_all = "snake_case")]
pub enum DropReason {
    /// The message has QoS 0 and the client is not connected.
    Offline,
    /// The session's inbox is full, including its spill space in the store.
    QueueFull,
    /// Evicted from a full inbox for a newer message: either a QoS 0 message made way for QoS 1 or
    /// 2, or the drop-oldest policy removed the oldest message.
    Evicted,
    /// The message's expiry interval passed before delivery began [MQTT-3.3.2-5].
    Expired,
    /// The message is larger than the client's maximum packet size [MQTT-3.1.2-25].
    TooLarge,
    /// The message was kept only in the store on disk, to save memory, and the store no longer has
    /// it.
    Lost,
    /// The session has moved to another owner, under a newer epoch.
    Moved,
    /// The session has expired, or was ended for room, while this QoS 1 or 2 message waited.
    SessionEnded,
}

impl DropReason {
    /// All reasons, in the order of their counters.
    pub const ALL: &[Self] = <Self as strum::VariantArray>::VARIANTS;

    /// What this reason means for a queued message of QoS 1 or 2.
    const fn as_loss(self) -> LossReason {
        match self {
            Self::QueueFull | Self::Evicted => LossReason::QueueFull,
            Self::Expired => LossReason::TooOld,
            Self::TooLarge => LossReason::TooLarge,
            Self::Lost => LossReason::Damaged,
            Self::SessionEnded => LossReason::SessionEnded,
            Self::Offline | Self::Moved => LossReason::Discarded,
        }
    }

    /// The metric label for this reason.
    #[must_use]
    pub fn label(self) -> &'static str {
        self.into()
    }
}
