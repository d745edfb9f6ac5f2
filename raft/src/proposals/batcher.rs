//! Batches proposals into log entries. Pure: time is an argument.
//!
//! openraft syncs once per entry, so batching provides throughput. For low latency, a proposal is
//! sent immediately when no batch is in flight. A deferred proposal instead waits for the next other
//! one, so that both share a sync. The order of proposals is always kept.

use std::{collections::VecDeque, time::Instant};

use crate::options::BatchLimits;

/// Deferred proposals of this size are sent at once. It is far below the amount at which a worker stops
/// reading from a client.
const DEFERRED_MAX: Weight = Weight { ops: 512, bytes: 256 << 10 };

/// The size of a proposal, in commands and in encoded bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Weight {
    pub ops: usize,
    pub bytes: usize,
}

/// Why the batcher rejected a proposal.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    TooLarge { bytes: usize, limit: usize },
    Full,
}

/// A queue of proposals of type `P` that are waiting to be batched into a log entry.
#[derive(Debug)]
pub(super) struct Batcher<P> {
    limits: BatchLimits,
    waiting: VecDeque<(P, Weight)>,
    total: Weight,
    in_flight: usize,
    /// When the last batch was taken for sending.
    left_at: Instant,
    /// Set while all waiting proposals are deferred: when they must be sent.
    deferred_until: Option<Instant>,
}

impl<P> Batcher<P> {
    pub(super) fn new(limits: BatchLimits, now: Instant) -> Self {
        let total = Weight { ops: 0, bytes: 0 };
        Self {
            limits,
            waiting: VecDeque::new(),
            total,
            in_flight: 0,
            left_at: now,
            deferred_until: None,
        }
    }

    /// Queues a proposal, or returns it with the reason for rejecting it.
    pub(super) fn push(&mut self, proposal: P, weight: Weight) -> Result<(), (P, Rejection)> {
        if weight.bytes > self.limits.proposal_bytes {
            let limit = self.limits.proposal_bytes;
            return Err((proposal, Rejection::TooLarge { bytes: weight.bytes, limit }));
        }
        if self.total.ops + weight.ops > self.limits.waiting_ops
            || self.total.bytes + weight.bytes > self.limits.waiting_bytes
        {
            return Err((proposal, Rejection::Full));
        }
        self.total.ops += weight.ops;
        self.total.bytes += weight.bytes;
        self.waiting.push_back((proposal, weight));
        self.hurry();
        Ok(())
    }

    /// Like [`Self::push`], for a proposal that nobody waits for. It is sent at `until` at the latest.
    pub(super) fn defer(
        &mut self,
        proposal: P,
        weight: Weight,
        until: Instant,
    ) -> Result<(), (P, Rejection)> {
        let earliest = self.deferred_until.map(|it| it.min(until));
        let until = if self.waiting.is_empty() { Some(until) } else { earliest };
        self.push(proposal, weight)?;
        let is_small = self.total.ops < DEFERRED_MAX.ops && self.total.bytes < DEFERRED_MAX.bytes;
        self.deferred_until = until.filter(|_| is_small);
        Ok(())
    }

    /// Stops deferring the proposals that are waiting.
    pub(super) fn hurry(&mut self) {
        self.deferred_until = None;
    }

    pub(super) fn is_deferring(&self) -> bool {
        self.deferred_until.is_some()
    }

    /// Returns the next batch if one is due. The caller must call [`Batcher::finished`] when it
    /// completes.
    pub(super) fn take(&mut self, now: Instant) -> Option<Vec<P>> {
        self.deferred_until.take_if(|until| *until <= now);
        if self.is_deferring() || !self.is_due(now) {
            return None;
        }
        let mut batch = Vec::new();
        let mut sum = Weight { ops: 0, bytes: 0 };
        while let Some((_, weight)) = self.waiting.front() {
            sum.ops += weight.ops;
            sum.bytes += weight.bytes;
            if !batch.is_empty() && (sum.ops > self.limits.ops || sum.bytes > self.limits.bytes) {
                break;
            }
            self.total.ops -= weight.ops;
            self.total.bytes -= weight.bytes;
            batch.extend(self.waiting.pop_front().map(|(proposal, _)| proposal));
        }
        self.in_flight += 1;
        self.left_at = now;
        Some(batch)
    }

    /// When the next batch becomes due. `None` if the queue is empty or the in-flight limit is
    /// reached.
    pub(super) fn due_at(&self) -> Option<Instant> {
        let may_go = !self.waiting.is_empty() && self.in_flight < self.limits.in_flight;
        may_go.then(|| self.deferred_until.unwrap_or(self.left_at + self.limits.gather))
    }

    /// Sets the maximum number of batches in flight.
    pub(super) fn set_in_flight_limit(&mut self, limit: usize) {
        self.limits.in_flight = limit;
    }

    /// Whether no batch is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Counts a retried batch as in flight again.
    pub(super) fn started(&mut self) {
        self.in_flight += 1;
    }

    /// Records that an in-flight batch has completed.
    pub(super) fn finished(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }

    fn is_due(&self, now: Instant) -> bool {
        let full = self.total.ops >= self.limits.ops || self.total.bytes >= self.limits.bytes;
        let idle = self.in_flight == 0 && !self.waiting.is_empty();
        idle || self.due_at().is_some_and(|due| full || now >= due)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const GATHER: Duration = Duration::from_millis(2);
    const DEFER: Duration = Duration::from_secs(1);

    fn batcher() -> Batcher<u32> {
        let limits = BatchLimits {
            ops: 10,
            bytes: 1_000,
            proposal_bytes: 5_000,
            gather: GATHER,
            defer: DEFER,
            defer_retained: DEFER / 4,
            in_flight: 2,
            waiting_ops: 30,
            waiting_bytes: 10_000,
        };
        Batcher::new(limits, Instant::now())
    }

    fn weight(ops: usize) -> Weight {
        Weight { ops, bytes: ops * 10 }
    }

    #[test]
    fn proposal_is_sent_immediately_if_no_batch_is_in_flight() {
        let (mut b, t0) = (batcher(), Instant::now());
        b.push(1, weight(1)).unwrap();
        assert_eq!(b.take(t0), Some(vec![1]));
        assert_eq!(b.take(t0), None);
    }

    #[test]
    fn proposals_wait_for_the_batching_interval_while_a_batch_is_in_flight() {
        let (mut b, t0) = (batcher(), Instant::now());
        b.push(1, weight(1)).unwrap();
        b.take(t0);
        b.push(2, weight(1)).unwrap();
        b.push(3, weight(1)).unwrap();
        assert_eq!(b.take(t0 + GATHER / 2), None);
        assert_eq!(b.due_at(), Some(t0 + GATHER));
        assert_eq!(b.take(t0 + GATHER), Some(vec![2, 3]));
    }

    #[test]
    fn slow_batch_delays_the_next_by_at_most_the_batching_interval() {
        let (mut b, t0) = (batcher(), Instant::now());
        b.push(1, weight(1)).unwrap();
        b.take(t0);
        b.push(2, weight(1)).unwrap();
        assert_eq!(b.take(t0 + GATHER), Some(vec![2]));
    }

    #[test]
    fn full_batch_is_sent_immediately_and_excess_proposals_wait_for_the_next() {
        let (mut b, t0) = (batcher(), Instant::now());
        b.push(1, weight(1)).unwrap();
        b.take(t0);
        for n in 2..5 {
            b.push(n, weight(4)).unwrap();
        }
        assert_eq!(b.take(t0), Some(vec![2, 3]));
    }

    #[test]
    fn batches_in_flight_never_exceed_the_limit() {
        let (mut b, t0) = (batcher(), Instant::now());
        for n in 0..3 {
            b.push(n, weight(10)).unwrap();
        }
        assert!(b.take(t0).is_some() && b.take(t0).is_some());
        assert_eq!((b.take(t0 + GATHER), b.due_at()), (None, None));
        b.finished();
        assert_eq!(b.take(t0), Some(vec![2]));
    }

    #[test]
    fn large_proposal_is_sent_alone_and_oversized_one_is_refused() {
        let (mut b, t0) = (batcher(), Instant::now());
        b.push(1, Weight { ops: 1, bytes: 5_000 }).unwrap();
        b.push(2, weight(1)).unwrap();
        assert_eq!(b.take(t0), Some(vec![1]));
        let (_, why) = b.push(3, Weight { ops: 1, bytes: 5_001 }).unwrap_err();
        assert_eq!(why, Rejection::TooLarge { bytes: 5_001, limit: 5_000 });
    }

    #[test]
    fn deferred_proposals_share_a_batch_when_the_oldest_is_due() {
        let (mut b, t0) = (batcher(), Instant::now());
        b.defer(1, weight(1), t0 + DEFER).unwrap();
        b.defer(2, weight(1), t0 + DEFER * 3 / 2).unwrap();
        assert_eq!((b.take(t0 + DEFER / 2), b.due_at()), (None, Some(t0 + DEFER)));
        assert_eq!(b.take(t0 + DEFER), Some(vec![1, 2]));
    }

    #[test]
    fn deferred_proposal_with_an_earlier_deadline_takes_older_ones_along() {
        let (mut b, t0) = (batcher(), Instant::now());
        b.defer(1, weight(1), t0 + DEFER).unwrap();
        b.defer(2, weight(1), t0 + DEFER / 4).unwrap();
        assert_eq!((b.take(t0), b.due_at()), (None, Some(t0 + DEFER / 4)));
        assert_eq!(b.take(t0 + DEFER / 4), Some(vec![1, 2]));
    }

    #[test]
    fn awaited_proposal_takes_deferred_ones_along_in_order() {
        let (mut b, t0) = (batcher(), Instant::now());
        b.defer(1, weight(1), t0 + DEFER).unwrap();
        b.push(2, weight(1)).unwrap();
        b.defer(3, weight(1), t0 + DEFER).unwrap();
        assert_eq!(b.take(t0), Some(vec![1, 2, 3]));
    }

    #[test]
    fn many_deferred_proposals_are_sent_at_once() {
        let t0 = Instant::now();
        let mut b = Batcher::new(BatchLimits::default(), t0);
        b.defer(1, weight(DEFERRED_MAX.ops - 1), t0 + DEFER).unwrap();
        assert_eq!(b.take(t0), None);
        b.defer(2, weight(1), t0 + DEFER).unwrap();
        assert_eq!(b.take(t0), Some(vec![1, 2]));
    }

    #[test]
    fn full_queue_rejects_the_proposal() {
        let mut b = batcher();
        b.push(1, weight(30)).unwrap();
        assert_eq!(b.push(2, weight(1)), Err((2, Rejection::Full)));
    }
}
