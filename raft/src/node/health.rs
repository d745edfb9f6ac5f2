//! What a node's health check measures in Raft, and what it can make Raft give up.

use std::time::Duration;

use super::RaftNode;

/// The longest times that Raft's work has taken since the last reading, unfinished work included.
#[derive(Debug, Clone, Copy)]
pub struct Delays {
    /// A write to the log, with its sync.
    pub log_write: Duration,
    /// Applying an entry, from when this node heard that it is committed.
    pub lag: Duration,
    /// A proposal of this node or, on the leader, committing any entry.
    pub proposal: Duration,
}

impl RaftNode {
    /// Reads the delays, and begins to measure anew.
    pub fn take_delays(&self) -> Delays {
        let consensus = &self.0.core.consensus;
        Delays {
            log_write: consensus.log().writes().take_longest(),
            lag: consensus.lag(),
            proposal: consensus.proposals().take_longest(),
        }
    }

    /// The current term, if this node leads as far as it knows.
    pub fn leads_in(&self) -> Option<u64> {
        self.0.core.consensus.watch_topology().borrow().leads_in
    }

    /// Whether this node leads, and another member has stopped asking it for a lease.
    pub fn has_silent_member(&self) -> bool {
        self.0.core.leases.has_silent_member()
    }

    /// Stops or resumes asking the leader for a lease. Without one, no subscription waits for this
    /// node, and the leader handles its routes, wills and links like those of a dead one.
    pub fn give_up_lease(&self, is_given_up: bool) {
        self.0.core.leases.give_up(is_given_up);
    }

    /// Starts no election for `time`. The node still votes.
    pub fn postpone_election(&self, time: Duration) {
        self.0.core.consensus.postpone_election(time);
    }
}
