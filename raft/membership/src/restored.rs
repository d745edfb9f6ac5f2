//! Whether a member runs on an old copy of its data directory, and whom it may then vote for.
//!
//! Raft relies on each voter to keep the entries that it has acknowledged. A restored member has
//! lost some, so its vote could elect a leader that lacks committed entries. The directory itself
//! cannot show that it is old. Only a [`Memory`] kept elsewhere can (decision 38).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The ID of a log entry, in Raft's order: of two logs, the one whose last entry is greater is more
/// up to date. The default stands for an empty log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    pub term: u64,
    pub leader: NodeId,
    pub index: u64,
}

/// What one member remembers of another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// The incarnation in the member's record in the replicated state, or 0.
    pub incarnation: u64,
    /// The latest committed entry that the member is known to have stored.
    pub stored: LogPosition,
}

impl Memory {
    /// Whether this memory proves that the member's data directory is an old copy. `last` is the
    /// end of its log now. `unannounced` is its incarnation, unless it may have announced that.
    ///
    /// An intact directory never meets either condition: a committed entry is never truncated, and
    /// an incarnation is on disk before it is announced.
    #[must_use]
    pub fn proves_restore(&self, last: LogPosition, unannounced: Option<u64>) -> bool {
        self.stored > last || unannounced.is_some_and(|run| self.incarnation >= run)
    }
}

/// The end of a member's log, and the voters according to that log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSummary {
    pub last: LogPosition,
    pub voters: BTreeSet<NodeId>,
}

/// Whether a restored member may vote for a candidate, possibly itself, whose log ends at
/// `candidate`. `logs` has the members that currently answer, including the restored one.
///
/// It may only if every voter answers and none has a later log. The candidate then has every entry
/// that still exists, so waiting cannot save more. Without this exception, a cluster that needs a
/// restored member for its majority would never have a leader to catch up with.
#[must_use]
pub fn restored_may_elect(candidate: LogPosition, logs: &BTreeMap<NodeId, LogSummary>) -> bool {
    // Take the voters from the latest log, because the restored member's own list may be outdated.
    logs.values().max_by_key(|log| log.last).is_some_and(|latest| {
        candidate >= latest.last
            && !latest.voters.is_empty()
            && latest.voters.iter().all(|voter| logs.contains_key(voter))
    })
}

/// Tells the operator why the members named in `restored` do not vote, and what to do.
#[must_use]
pub fn restored_advice(restored: &[&str]) -> Option<String> {
    (!restored.is_empty()).then(|| {
        format!(
            "a member that started from an old copy of its data folder does not vote until it has \
             caught up with a leader: {}. If no leader is elected, start the missing members, \
             because they may have changes that the others lack. If they are gone for good, use \
             `spanmq cluster recover --data-dir DIR`",
            restored.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term, leader: 1, index }
    }

    /// The logs of the answering members, as pairs of ID and last index.
    fn logs(voters: &[NodeId], ends: &[(NodeId, u64)]) -> BTreeMap<NodeId, LogSummary> {
        let log =
            |index| LogSummary { last: at(1, index), voters: voters.iter().copied().collect() };
        ends.iter().map(|(id, index)| (*id, log(*index))).collect()
    }

    #[test]
    fn ordinary_restart_is_not_taken_for_a_restore() {
        let memory = Memory { incarnation: 4, stored: at(2, 10) };
        assert!(!memory.proves_restore(at(2, 10), Some(5)));
        assert!(!memory.proves_restore(at(3, 11), None));
        assert!(!Memory::default().proves_restore(LogPosition::default(), Some(1)));
    }

    #[test]
    fn incarnation_that_was_announced_before_proves_a_restore() {
        let memory = Memory { incarnation: 5, ..Memory::default() };
        assert!(memory.proves_restore(at(2, 10), Some(5)));
        assert!(memory.proves_restore(at(2, 10), Some(3)));
        assert!(!memory.proves_restore(at(2, 10), None), "this run has announced it");
    }

    #[test]
    fn missing_committed_entry_proves_a_restore_at_any_incarnation() {
        let memory = Memory { incarnation: 4, stored: at(2, 10) };
        assert!(memory.proves_restore(at(2, 9), Some(9)));
        assert!(memory.proves_restore(at(1, 50), None), "a longer log of an earlier term");
    }

    #[test]
    fn restored_member_elects_nobody_while_a_voter_is_missing() {
        assert!(!restored_may_elect(at(1, 9), &logs(&[1, 2, 3], &[(1, 5), (2, 9)])));
        assert!(!restored_may_elect(at(1, 9), &logs(&[1, 2, 3], &[(1, 9), (2, 5)])));
        assert!(!restored_may_elect(at(1, 9), &logs(&[], &[(1, 9)])), "voters not known yet");
    }

    #[test]
    fn restored_member_elects_only_the_latest_log_once_all_voters_answer() {
        let all = logs(&[1, 2, 3], &[(1, 5), (2, 7), (3, 9)]);
        assert!(restored_may_elect(at(1, 9), &all));
        assert!(!restored_may_elect(at(1, 7), &all));
        assert!(restored_may_elect(at(1, 9), &logs(&[1, 2], &[(1, 5), (2, 9)])), "two nodes");
        assert!(restored_may_elect(at(1, 5), &logs(&[1], &[(1, 5)])), "after `cluster recover`");
    }

    #[test]
    fn restored_member_takes_the_voters_from_the_latest_log() {
        let mut grown = logs(&[1, 2], &[(1, 5)]);
        grown.extend(logs(&[1, 2, 3], &[(2, 9)]));
        assert!(!restored_may_elect(at(1, 9), &grown));
        let mut shrunk = logs(&[1, 2, 3], &[(1, 5)]);
        shrunk.extend(logs(&[1, 2], &[(2, 9)]));
        assert!(restored_may_elect(at(1, 9), &shrunk));
    }
}
