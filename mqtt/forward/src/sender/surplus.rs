//! The part of a peer's queue beyond its base size. The node's ledger decides how large that may be
//! (decision 94).

use spanmq_queue::room::{Backlog, Outlook, PerTier, Report, Taken, Verdict, Yields};
use spanmq_queue::{Overflow, Usage};

use super::Sender;
use crate::event::Token;

/// The memory for a spooled message in the queue and in the spool's index, including unused capacity.
const ENTRY_BYTES: u64 = 128;

impl<T: Token> Sender<T> {
    /// Gives the queue a fixed limit in bytes, or lets them follow the room. It applies when the next
    /// message arrives.
    pub fn set_fixed_bytes(&mut self, bytes_max: Option<usize>) {
        self.limits.fixed_bytes = bytes_max;
    }

    /// The size that the queue may always reach. Only spooled messages go beyond it.
    pub(super) fn base(&self) -> Usage {
        let bytes = self.limits.fixed_bytes.unwrap_or(self.limits.bytes_max);
        Usage { messages: self.limits.items_max, bytes }
    }

    /// All messages, in memory or stored.
    pub(super) fn usage(&self) -> Usage {
        self.queue.total() + self.stored.usage()
    }

    /// The part of the limit that stays free for new messages while evictions are chosen.
    pub(super) fn spare(&self) -> Usage {
        let Usage { messages, bytes } = self.base();
        match self.overflow() {
            Overflow::DropOldest => {
                Usage { messages: messages.div_ceil(8), bytes: bytes.div_ceil(8) }
            }
            Overflow::Refuse => Usage::default(),
        }
    }

    /// The size at which the queue is full.
    pub(super) fn limit(&self) -> Usage {
        let (base, spare) = (self.base(), self.spare());
        // Nothing is spooled for replicated sessions, but earlier messages may still be.
        let ceiling = if self.replicated { base + self.stored.usage() } else { self.ceiling };
        let bytes = base.bytes.max(ceiling.bytes.saturating_add(spare.bytes));
        Usage {
            messages: base.messages.max(ceiling.messages.saturating_add(spare.messages)),
            bytes: self.limits.fixed_bytes.unwrap_or(bytes),
        }
    }

    /// What the queue takes of the node's room, if all of it is spooled.
    #[must_use]
    pub fn taken(&self) -> PerTier<Taken> {
        let (used, base) = (self.usage(), self.base());
        let taken = |used: usize, base: usize, unit: u64| Taken {
            bytes: used as u64 * unit,
            surplus: used.saturating_sub(base) as u64 * unit,
        };
        let base_bytes = if self.limits.fixed_bytes.is_some() { usize::MAX } else { base.bytes };
        PerTier {
            disk: taken(used.bytes, base_bytes, 1),
            memory: taken(used.messages, base.messages, ENTRY_BYTES),
        }
    }

    /// The queue as the node's ledger sees it. It is no backlog while nothing is spooled.
    #[must_use]
    pub fn report(&self) -> Report {
        if self.stats.spooled == 0 {
            return Report::default();
        }
        let yields = match self.overflow() {
            Overflow::DropOldest => Yields::Oldest,
            Overflow::Refuse => Yields::Never,
        };
        let taken = self.taken();
        let (backlogs, file_bytes) = (vec![Backlog { taken, yields }], taken.disk.bytes);
        Report { backlogs, file_bytes, ..Report::default() }
    }

    /// Takes the verdict on its [`Self::report`], which holds until the next one. The next tick carries
    /// out a cut.
    pub fn follow(&mut self, verdict: Verdict, outlook: PerTier<Outlook>) {
        let allowed = |taken: Taken, cut: u64, outlook: Outlook| match cut {
            // The peer's own room has ended, and a pass would not reach messages behind the base size.
            0 if self.peer_full_until.is_some() => taken.bytes,
            // A larger backlog gives way for this one.
            0 if !(verdict.is_held && outlook.left() <= outlook.margin()) => {
                taken.bytes.saturating_add(outlook.left()).max(outlook.largest)
            }
            _ => taken.bytes.saturating_sub(cut),
        };
        let taken = self.taken();
        let messages = allowed(taken.memory, verdict.cut.memory, outlook.memory) / ENTRY_BYTES;
        let bytes = allowed(taken.disk, verdict.cut.disk, outlook.disk);
        let [messages, bytes] = [messages, bytes].map(|it| it.try_into().unwrap_or(usize::MAX));
        self.ceiling = Usage { messages, bytes };
    }
}
