//! A worker's state for the queues that are beyond their base size (decision 94).

use spanmq_queue::room::{Outlook, PerTier};

use super::mail::{HomeKey, SlotKey};

/// Queues may grow by at least this much between two reports, so that reports stay rare.
const CREDIT_BYTES_MIN: u64 = 64 << 10;
/// Memory is short with less room than this, which a few large messages could use up between two reports.
const SHORT_BYTES: u64 = 8 << 20;

#[derive(Default)]
pub(super) struct Surplus {
    /// The sessions to report, without duplicates (see `SlotMemory::has_surplus`).
    pub(super) listed: Vec<SlotKey>,
    /// Whether the next tick reports them.
    pub(super) is_due: bool,
    /// Whether the ledger has a report that is not empty.
    pub(super) is_reported: bool,
    /// Whether the room in memory has nearly ended.
    pub(super) is_memory_short: bool,
    /// By how much they may grow until the next report.
    credit: PerTier<u64>,
    /// Evicted bytes, each with the batch after which a home's journal no longer counts them.
    pub(super) leaving: Vec<(HomeKey, u64, u64)>,
}

impl Surplus {
    /// Notes that a queue has grown.
    pub(super) fn charge(&mut self, disk: u64, memory: u64) {
        self.is_due |= disk > self.credit.disk || memory > self.credit.memory;
        self.credit.disk = self.credit.disk.saturating_sub(disk);
        self.credit.memory = self.credit.memory.saturating_sub(memory);
    }

    /// Updates [`Self::is_memory_short`].
    pub(super) const fn note_memory(&mut self, memory: Outlook) {
        self.is_memory_short = memory.left() < SHORT_BYTES;
    }

    /// Grants this worker its part of half of the room that is left. Returns whether growth had used up
    /// the last grant.
    pub(super) fn renew_credit(&mut self, outlook: PerTier<Outlook>, workers: usize) -> bool {
        let part =
            |it: Outlook| (it.left().max(it.margin()) / 2 / workers as u64).max(CREDIT_BYTES_MIN);
        // A measurement of memory includes unreported growth, which then counts twice until the next one.
        let memory = part(outlook.memory).min(part(Outlook {
            room: outlook.memory.room / 8,
            used: 0,
            ..outlook.memory
        }));
        let new = PerTier { disk: part(outlook.disk), memory };
        let old = std::mem::replace(&mut self.credit, new);
        old.disk == 0 || old.memory == 0
    }
}
