//! Ends the largest clean queues below their base size, if the node would otherwise refuse everybody.
//!
//! Memory is measured once a second, and these queues can fill it in less. So each report updates the
//! last measurement by their growth.

use std::cmp::Reverse;

use super::{Backlog, ENDS_FROM_BYTES, Ledger, Owner, Verdict, Yields};

/// The last measurement of the node's memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Measured {
    /// What the clean queues had below their base size.
    pub(super) below_base: u64,
    /// The value of `below_base` at which the node reaches its threshold without any surplus. `None` if it
    /// is above that anyway, so that ending them would spare nobody a refusal.
    pub(super) below_base_max: Option<u64>,
    /// The surplus that fitted beside them.
    pub(super) surplus_max: u64,
    /// Growth that may wait for the next measurement, by when a short burst is over.
    pub(super) tolerated: u64,
}

impl Measured {
    /// The most surplus that fits, and the memory that must be freed besides, if the clean queues now have
    /// `below_base` bytes.
    pub(super) fn estimate(self, below_base: u64) -> (u64, u64) {
        let growth = allocated(below_base.saturating_sub(self.below_base));
        let growth = growth.saturating_sub(self.tolerated);
        let estimate = below_base.min(self.below_base) + growth;
        let lacking = self.below_base_max.map_or(0, |max| estimate.saturating_sub(max));
        (self.surplus_max.saturating_sub(growth), lacking)
    }
}

/// The allocator rounds a size up by as much as a quarter.
const fn allocated(bytes: u64) -> u64 {
    bytes + bytes / 4
}

/// The memory that a backlog frees below its base size if it ends, or 0 if it may not end for that.
fn below_base(backlog: &Backlog) -> u64 {
    let memory = backlog.taken.memory;
    let may_end = backlog.yields == Yields::Whole && memory.bytes >= ENDS_FROM_BYTES;
    if may_end { memory.bytes.saturating_sub(memory.surplus) } else { 0 }
}

impl Ledger {
    pub(super) fn below_base(&self) -> u64 {
        self.backlogs().map(below_base).sum()
    }

    /// Finds the largest backlogs whose end frees the `lacking` bytes, and ends those of `owner`. It does
    /// not wait for the other owners, because its own backlogs would grow meanwhile.
    pub(super) fn end_largest(&self, owner: &Owner, mut lacking: u64, verdicts: &mut [Verdict]) {
        if lacking == 0 {
            return;
        }
        let mut all = Vec::new();
        for (of, report) in &self.reports {
            let ending = report.backlogs.iter().enumerate().filter(|(_, it)| below_base(it) > 0);
            all.extend(ending.map(|(index, it)| (it, (of == owner).then_some(index))));
        }
        all.sort_by_key(|(it, _)| Reverse(it.taken.memory.bytes));
        for (backlog, own) in all {
            if let Some(index) = own {
                verdicts[index].cut.memory = backlog.taken.memory.bytes;
            }
            lacking = lacking.saturating_sub(allocated(below_base(backlog)));
            if lacking == 0 {
                break;
            }
        }
    }
}
