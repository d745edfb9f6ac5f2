//! Counts the failures of other nodes, and ends this node's [`Probation`].

use std::sync::Arc;
use std::time::Instant;

use spanmq_replica::{Failures, Probation};
use spanmq_state::{Home, NodeId};
use spanmq_supervisor::ticker;

use super::{Homes, SLOW_TICK};
use crate::home_records::{failures, put_balancing, put_failures};

impl Homes {
    pub(super) fn failures(&self, node: NodeId) -> Failures {
        failures(self.raft.state().cluster(), node)
    }

    /// Counts a failure of the former primary of a home that this node has taken over. `all` are the
    /// registers from before the takeover.
    pub(super) async fn count_failure(self: Arc<Self>, lost: Home, all: Vec<Home>) {
        if self.members().contains(&lost.server)
            && let Some(next) = self.failures(lost.server).after_losing(&lost, &all)
            // A slow node may be restarted, and then does not know that it has stepped aside.
            && let next = if self.is_aside(lost.server) { next.after_stepping_aside() } else { next }
            && self.propose(put_failures(lost.server, &next)).await
            && let Some(probation) = next.probation(self.config.balance_delay)
        {
            tracing::warn!(
                node = %self.name_of(lost.server), failures = next.count, ?probation,
                "a node is slow or keeps failing; it gets its homes back only after it has stayed healthy"
            );
        }
        if let Some(next) = self.balancing().after_loss(lost.server) {
            self.propose(put_balancing(&next)).await;
        }
    }

    pub(super) async fn follow_probation(self: Arc<Self>) {
        let (me, lease, mut ticks) = (self.raft.id(), self.raft.lease(), ticker(SLOW_TICK));
        let mut probation = Probation::new(Instant::now(), self.config.balance_delay);
        loop {
            let lapses = lease.lapses();
            ticks.tick().await;
            let is_healthy = self.raft.lease_held()
                && lease.lapses() == lapses
                && !self.raft.is_disk_full()
                && !self.is_aside(me);
            if let Some(next) = probation.tick(Instant::now(), &self.failures(me), is_healthy) {
                // Ignore a failure: the next tick proposes the record again.
                self.propose(put_failures(me, &next)).await;
            }
        }
    }
}
