//! The part of a session's queue beyond its base size. The node's ledger decides how large that may
//! be (decision 94).

use spanmq_queue::room::{Backlog, ENDS_FROM_BYTES, PerTier, Taken, Verdict, Yields};

use super::Session;
use crate::inbox::Inbox;
use crate::{DropReason, JournalOp, Message, Overflow, QoS, QueueSize};

/// The memory for a queue entry and its part of the store's index, including unused capacity.
const ENTRY_BYTES: u64 = 128;

impl Session {
    /// The memory that the queue needs for a message beyond its base size. See [`Self::backlog`].
    #[must_use]
    pub fn surplus_memory(message: &Message, is_spilled: bool, copies: u64) -> u64 {
        ENTRY_BYTES * copies.max(1) + if is_spilled { 0 } else { message.weight() as u64 }
    }

    /// Whether the queue would take a message at this QoS, but only beyond its base size.
    #[inline]
    #[must_use]
    pub fn needs_room_for(&self, message: &Message, qos: QoS) -> bool {
        if !qos.is_acknowledged() || self.inbox.acknowledged() == 0 {
            return false;
        }
        let (size, spills) = (message.weight() as u64, self.may_spill());
        !self.inbox.fits_base(size, spills, &self.limits)
            && self.inbox.can_grow(size, spills, &self.limits)
    }

    /// Whether the queue is beyond its base size.
    #[must_use]
    pub fn has_surplus(&self) -> bool {
        // A quick check first, because every session is asked each second.
        let bytes = self.inboxes().map(|it| it.bytes() + it.spilled_bytes()).sum();
        let messages = self.inboxes().map(|it| it.acknowledged() as u64).sum();
        self.surplus_of(QueueSize { messages, bytes }).messages > 0
            && self.surplus_of(self.queue_size()).messages > 0
    }

    /// Whether it is a clean session that holds enough to be disconnected when memory ends, even below its
    /// base size.
    #[inline]
    #[must_use]
    pub fn is_far_behind(&self) -> bool {
        self.inbox.bytes() + self.window.bytes() >= ENDS_FROM_BYTES
            && !self.is_persistent()
            // One large message in flight says nothing about its client.
            && (self.inbox.acknowledged() > 0 || self.window.len() > 1)
            && (self.limits.inbox_elastic.messages || self.limits.inbox_elastic.bytes)
    }

    /// Whether the last verdict keeps the queue from growing beyond its base size.
    #[must_use]
    pub const fn is_held_back(&self) -> bool {
        self.is_held
    }

    /// Sets [`Self::is_held_back`].
    pub const fn hold_back(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    /// The queue as the node's ledger sees it, if this many nodes store its messages.
    #[must_use]
    pub fn backlog(&self, copies: u64) -> Backlog {
        let all = self.queue_size();
        let (mut surplus, mut in_flight) = (self.surplus_of(all), 0);
        if !self.is_persistent() {
            // Only its bytes count, or many tiny messages would end it before larger queues.
            let bytes = surplus.bytes.min(all.bytes.saturating_sub(self.limits.inbox_bytes_max));
            surplus =
                QueueSize { messages: bytes / (all.bytes / all.messages.max(1)).max(1), bytes };
            in_flight = self.window.bytes();
        }
        // A mirror also keeps an entry for each message in memory, and does not report on its memory.
        let entry = ENTRY_BYTES * copies.max(1);
        let in_memory = if self.may_spill() { 0.0 } else { self.own_part() };
        let memory = |it: QueueSize| it.messages * entry + (it.bytes as f64 * in_memory) as u64;
        let stored = if copies > 0 { (all.bytes, surplus.bytes) } else { (0, 0) };
        let taken = PerTier {
            disk: Taken { bytes: stored.0, surplus: stored.1 },
            memory: Taken {
                bytes: memory(QueueSize { bytes: all.bytes + in_flight, ..all }),
                surplus: memory(surplus),
            },
        };
        let yields = match self.limits.overflow {
            _ if !self.is_persistent() => Yields::Whole,
            Overflow::DropOldest => Yields::Oldest,
            Overflow::DropNewest => Yields::Never,
        };
        Backlog { taken, yields }
    }

    /// The part of the queue that a verdict on its [`Self::backlog`] asks for.
    #[must_use]
    pub fn part_to_shed(&self, backlog: &Backlog, verdict: Verdict) -> QueueSize {
        let (all, PerTier { disk, memory }) = (self.queue_size(), backlog.taken);
        let part = |of: u64, cut: u64, taken: Taken| {
            (u128::from(of) * u128::from(cut)).div_ceil(taken.bytes.max(1).into()) as u64
        };
        QueueSize {
            messages: part(all.messages, verdict.cut.memory, memory),
            bytes: part(all.bytes, verdict.cut.disk, disk),
        }
    }

    /// Evicts the oldest messages until they amount to `wanted` in number and in bytes, but at most
    /// `messages_max`, and only from the surplus. Returns what it has evicted.
    pub fn shed(
        &mut self,
        wanted: QueueSize,
        messages_max: u64,
        ops: &mut Vec<JournalOp>,
    ) -> QueueSize {
        let (mut left, mut shed) = (self.queue_size(), QueueSize::default());
        while (shed.messages < wanted.messages || shed.bytes < wanted.bytes)
            && shed.messages < messages_max
            && self.surplus_of(left).messages > 0
            && let Some(entry) =
                self.inbox.shed_oldest(self.screening.as_mut().map(|it| &mut it.parked))
        {
            let size = u64::from(entry.size);
            left = QueueSize { messages: left.messages - 1, bytes: left.bytes - size };
            shed = QueueSize { messages: shed.messages + 1, bytes: shed.bytes + size };
            self.drops.add_queued(&entry, DropReason::Evicted);
            self.log(ops, || JournalOp::Dropped { seq: entry.seq });
        }
        shed
    }

    /// Lets a queue that is held back keep its length, if its policy allows that. Returns whether the
    /// new message may take the place of the oldest.
    #[cold]
    pub(super) fn displace_oldest(&mut self, qos: QoS, ops: &mut Vec<JournalOp>) -> bool {
        qos.is_acknowledged()
            && self.limits.overflow == Overflow::DropOldest
            && self.shed(QueueSize { messages: 1, bytes: 0 }, 1, ops).messages == 1
    }

    fn queue_size(&self) -> QueueSize {
        self.inboxes().map(Inbox::acknowledged_size).fold(QueueSize::default(), |all, it| {
            QueueSize { messages: all.messages + it.messages, bytes: all.bytes + it.bytes }
        })
    }

    /// The part of a queue of this size that is beyond its elastic limits, if its messages are alike. A
    /// single message is never surplus, because an empty queue accepts any size.
    fn surplus_of(&self, all: QueueSize) -> QueueSize {
        let (base, elastic) = self.limits.base_size(self.may_spill());
        let beyond =
            |is_elastic, size: u64, base| if is_elastic { size.saturating_sub(base) } else { 0 };
        let messages = beyond(elastic.messages, all.messages, base.messages);
        let bytes = beyond(elastic.bytes, all.bytes, base.bytes);
        if messages == 0 && bytes == 0 || all.messages < 2 {
            return QueueSize::default();
        }
        let average = (all.bytes / all.messages).max(1);
        QueueSize {
            messages: messages.max(bytes.div_ceil(average)),
            bytes: bytes.max(messages * average),
        }
    }
}
