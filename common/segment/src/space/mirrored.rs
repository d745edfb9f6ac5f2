//! The copy of another node's journal in the account of this disk (decision 94).

use std::sync::atomic::Ordering::Relaxed;

use spanmq_queue::room::{JournalUse, MirrorLimit};

use super::{DiskSpace, signed};

/// Counts a copy among the backlogs for as long as its primary reports on it. Otherwise its live data is
/// unknown, and its files count like those of another program.
#[derive(Debug)]
pub struct MirroredJournal {
    space: DiskSpace,
    home: u64,
    file_bytes: i64,
    live_bytes: i64,
}

impl MirroredJournal {
    /// Enters the copy of the journal of `home`, whose files have this size.
    #[must_use]
    pub fn new(space: &DiskSpace, home: u64, file_bytes: u64) -> Self {
        let mut copy = Self { space: space.clone(), home, file_bytes: 0, live_bytes: 0 };
        copy.set_file_bytes(file_bytes);
        // The last measurement took these files for another program's, so they would count twice.
        space.measure();
        copy
    }

    /// Updates the size of its files.
    pub fn set_file_bytes(&mut self, bytes: u64) {
        let bytes = signed(bytes);
        self.space.occupy(bytes - std::mem::replace(&mut self.file_bytes, bytes));
    }

    /// Enters a report of the primary, and returns the answer.
    pub fn report(&mut self, used: &JournalUse) -> MirrorLimit {
        let mut ledger = self.space.ledger();
        // A copy that is being filled has only a part.
        let live = signed(used.live_bytes).min(self.file_bytes);
        self.space.queue(live - std::mem::replace(&mut self.live_bytes, live));
        ledger.copies.set_mirrored(self.home, &used.backlogs);
        ledger.copies.set_live_bytes(self.home, used.live_bytes);
        let limit = ledger.mirror_limit(self.space.facts());
        self.space.0.is_crowded.store(limit.is_crowded, Relaxed);
        limit
    }
}

impl Drop for MirroredJournal {
    fn drop(&mut self) {
        self.report(&JournalUse::default());
        self.set_file_bytes(0);
    }
}
