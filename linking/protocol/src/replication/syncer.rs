//! Pending route changes for the remote: the last operation per route, sent in batches (W-23).

use crate::message::{BatchLimits, RouteAction, RouteKey, RouteOp, entry_bytes};
use std::collections::BTreeSet;

/// The route changes that one node has yet to deliver to the remote. A newer operation replaces the
/// older one for the same route rather than cancelling it, because the remote may or may not have
/// seen the older one. Sorted, so that simulations are deterministic.
#[derive(Debug, Default)]
pub struct Syncer {
    adds: BTreeSet<RouteKey>,
    deletes: BTreeSet<RouteKey>,
    /// The batch that is sent and not yet acknowledged.
    outstanding: Vec<RouteOp>,
}

impl Syncer {
    pub fn push(&mut self, op: RouteOp) {
        match op.action {
            RouteAction::Add => {
                self.deletes.remove(&op.key);
                self.adds.insert(op.key);
            }
            RouteAction::Delete => {
                self.adds.remove(&op.key);
                self.deletes.insert(op.key);
            }
        }
    }

    /// The number of pending operations, including those sent but not yet acknowledged.
    pub fn len(&self) -> usize {
        self.waiting().saturating_add(self.outstanding.len())
    }

    fn waiting(&self) -> usize {
        self.adds.len().saturating_add(self.deletes.len())
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the addition of this route is queued, or sent but not yet acknowledged by the
    /// remote.
    pub fn is_adding(&self, key: &RouteKey) -> bool {
        // A batch starts with its adds, sorted by key, so binary search works.
        let adds = self.outstanding.partition_point(|op| op.action == RouteAction::Add);
        let sent = self.outstanding.get(..adds).unwrap_or_default();
        self.adds.contains(key) || sent.binary_search_by(|op| op.key.cmp(key)).is_ok()
    }

    /// Whether a batch can be sent now: changes are pending and none is outstanding.
    pub fn has_work(&self) -> bool {
        self.outstanding.is_empty() && self.waiting() > 0
    }

    pub fn clear(&mut self) {
        *self = Syncer::default();
    }

    /// Discards the unsent route additions, because a full set of routes taken now includes them.
    pub fn forget_adds(&mut self) {
        self.adds.clear();
    }

    /// Takes the next batch of route operations, or an empty one while the previous batch is
    /// unacknowledged. All adds go before any delete, so that a filter whose route ID changes
    /// always has a route at the remote.
    pub fn next_batch(&mut self, actor_bytes: usize, limits: BatchLimits) -> &[RouteOp] {
        if !self.outstanding.is_empty() {
            return &[];
        }
        let mut bytes_left = limits.bytes.saturating_sub(actor_bytes.saturating_add(64));
        while self.outstanding.len() < limits.entries {
            let (set, action) = if self.adds.is_empty() {
                (&mut self.deletes, RouteAction::Delete)
            } else {
                (&mut self.adds, RouteAction::Add)
            };
            let Some(key) = set.pop_first() else { break };
            let op = RouteOp { action, key };
            let bytes = entry_bytes(&op);
            if bytes > bytes_left && !self.outstanding.is_empty() {
                set.insert(op.key);
                break;
            }
            bytes_left = bytes_left.saturating_sub(bytes);
            self.outstanding.push(op);
        }
        &self.outstanding
    }

    /// Records the PUBACK of the outstanding batch, and returns its numbers of adds and deletes.
    pub fn acknowledged(&mut self) -> (u64, u64) {
        let counts = count(&self.outstanding);
        self.outstanding.clear();
        counts
    }

    /// Requeues the outstanding batch, which may have been lost. Newer operations take precedence.
    pub fn unsent(&mut self) {
        for op in std::mem::take(&mut self.outstanding) {
            if !self.adds.contains(&op.key) && !self.deletes.contains(&op.key) {
                self.push(op);
            }
        }
    }
}

/// Counts the adds and the deletes in a batch.
pub(super) fn count(ops: &[RouteOp]) -> (u64, u64) {
    let adds = ops.iter().filter(|op| op.action == RouteAction::Add).count() as u64;
    (adds, (ops.len() as u64).saturating_sub(adds))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(entries: usize) -> BatchLimits {
        BatchLimits { entries, bytes: 1 << 20 }
    }

    #[test]
    fn delete_replaces_a_pending_add_and_is_still_sent() {
        let mut syncer = Syncer::default();
        syncer.push(RouteOp::add("t", "t"));
        syncer.push(RouteOp::delete("t", "t"));
        assert_eq!(syncer.next_batch(4, limits(10)), [RouteOp::delete("t", "t")]);
    }

    #[test]
    fn adds_are_sent_before_deletes_across_batches() {
        let mut syncer = Syncer::default();
        syncer.push(RouteOp::delete("a", "a"));
        syncer.push(RouteOp::add("b", "b"));
        syncer.push(RouteOp::add("c", "c"));
        let first = syncer.next_batch(4, limits(2)).to_vec();
        assert_eq!(first, [RouteOp::add("b", "b"), RouteOp::add("c", "c")]);
        assert_eq!(syncer.next_batch(4, limits(2)), [], "one packet is outstanding");
        assert_eq!(syncer.acknowledged(), (2, 0));
        assert_eq!(syncer.next_batch(4, limits(2)), [RouteOp::delete("a", "a")]);
    }

    #[test]
    fn requeued_batch_does_not_override_newer_operations() {
        let mut syncer = Syncer::default();
        syncer.push(RouteOp::add("a", "a"));
        syncer.push(RouteOp::add("b", "b"));
        assert_eq!(syncer.next_batch(4, limits(10)).len(), 2);
        syncer.push(RouteOp::delete("a", "a"));
        syncer.unsent();
        let again = syncer.next_batch(4, limits(10));
        assert_eq!(again, [RouteOp::add("b", "b"), RouteOp::delete("a", "a")]);
    }

    #[test]
    fn operation_above_the_byte_limit_is_sent_in_its_own_batch() {
        let mut syncer = Syncer::default();
        let large = "x".repeat(2000);
        syncer.push(RouteOp::add(&large, "1"));
        syncer.push(RouteOp::add(&large, "2"));
        let tight = BatchLimits { entries: 10, bytes: 512 };
        assert_eq!(syncer.next_batch(4, tight).len(), 1);
        syncer.acknowledged();
        assert_eq!(syncer.next_batch(4, tight).len(), 1);
        syncer.acknowledged();
        assert!(syncer.is_empty());
    }
}
