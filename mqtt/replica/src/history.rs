//! Tracks which epoch wrote which journal records. Each epoch has a single writer, so two copies
//! that share an epoch are identical up to the earlier of their two ends of that epoch.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Maximum number of epochs in a history. A copy that has missed more is rebuilt from scratch.
const EPOCHS_MAX: usize = 1_024;

/// The epochs of a journal, each with the number of its first record, oldest first. A mirror stores
/// its primary's history, which may extend beyond the mirror's own records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    epochs: Vec<(u64, u64)>,
}

/// The end of a copy's journal. Of two copies, the one with the greater position has every
/// confirmed record of the other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The latest epoch that began at or before the end of this copy; 0 if it is unknown which
    /// epoch wrote the copy's records.
    pub epoch: u64,
    /// The number of the copy's last record, plus one.
    pub next: u64,
}

/// What a mirror must do with its journal before it follows a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resume {
    /// Reject the primary's handshake as stale: the mirror knows a later epoch, or already has more
    /// records from this primary than the handshake reports.
    Refuse,
    /// Remove all records from this number on.
    Truncate(u64),
    /// Remove all records and continue at this number.
    Reset(u64),
}

impl History {
    /// The latest epoch; 0 if there is none.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epochs.last().map_or(0, |(epoch, _)| *epoch)
    }

    /// The position of a copy whose records end before `next`.
    #[must_use]
    pub fn position(&self, next: u64) -> Position {
        let reached = self.epochs.iter().rfind(|(_, start)| *start <= next);
        Position { epoch: reached.map_or(0, |(epoch, _)| *epoch), next }
    }

    /// Returns the history of a copy that becomes primary in `epoch`, or `None` if that epoch or a
    /// later one has already begun.
    #[must_use]
    pub fn begin(&self, epoch: u64, next: u64) -> Option<Self> {
        let mut epochs = self.epochs.clone();
        epochs.retain(|(_, start)| *start <= next);
        epochs.push((epoch, next));
        epochs.drain(..epochs.len().saturating_sub(EPOCHS_MAX));
        (epoch > self.epoch()).then_some(Self { epochs })
    }

    /// Decides how a mirror with the records `own` resumes from a primary with the records
    /// `served`.
    #[must_use]
    pub fn resume(&self, own: Range<u64>, primary: &Self, served: Range<u64>) -> Resume {
        // Refuse a handshake with an older epoch, or with the same epoch and a shorter journal. It
        // is stale, because a journal only grows within an epoch.
        if (primary.epoch(), served.end) < (self.epoch(), own.end) {
            return Resume::Refuse;
        }
        let common = self.epochs.iter().rev().find_map(|(epoch, _)| {
            Some(self.end_of(*epoch, own.end)?.min(primary.end_of(*epoch, served.end)?))
        });
        match common {
            Some(common) if common >= own.start.max(served.start) => Resume::Truncate(common),
            _ => Resume::Reset(served.start),
        }
    }

    fn end_of(&self, epoch: u64, next: u64) -> Option<u64> {
        let at = self.epochs.binary_search_by_key(&epoch, |(epoch, _)| *epoch).ok()?;
        Some(self.epochs.get(at + 1).map_or(next, |(_, start)| next.min(*start)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(epochs: &[(u64, u64)]) -> History {
        History { epochs: epochs.to_vec() }
    }

    #[test]
    fn former_primary_truncates_its_unreplicated_records() {
        let (old, new) = (history(&[(1, 0)]), history(&[(1, 0), (2, 8)]));
        assert_eq!(old.resume(0..10, &new, 0..20), Resume::Truncate(8));
        assert_eq!(new.resume(0..20, &old, 0..10), Resume::Refuse);
    }

    #[test]
    fn stale_handshake_from_the_same_primary_truncates_nothing() {
        let same = history(&[(1, 0)]);
        assert_eq!(same.resume(0..10, &same, 0..7), Resume::Refuse);
        assert_eq!(same.resume(0..10, &same, 0..10), Resume::Truncate(10));
    }

    #[test]
    fn diverged_copy_is_truncated_at_the_first_unshared_epoch() {
        let (one, other) = (history(&[(1, 0), (2, 5)]), history(&[(1, 0), (3, 9)]));
        assert_eq!(one.resume(0..12, &other, 0..15), Resume::Truncate(5));
    }

    #[test]
    fn mirror_without_epoch_history_or_too_far_behind_discards_its_journal() {
        let primary = history(&[(1, 0)]);
        assert_eq!(primary.resume(0..10, &primary, 11..20), Resume::Reset(11));
        assert_eq!(History::default().resume(0..15, &primary, 11..20), Resume::Reset(11));
    }

    #[test]
    fn copy_is_in_an_epoch_only_after_reaching_its_start_and_no_epoch_begins_twice() {
        let known = history(&[(1, 0), (2, 8)]);
        assert_eq!([7, 8].map(|next| known.position(next).epoch), [1, 2]);
        assert_eq!(known.begin(3, 7), Some(history(&[(1, 0), (3, 7)])));
        assert_eq!(known.begin(2, 9), None);
    }
}
