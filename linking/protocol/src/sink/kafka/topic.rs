//! What a producer knows about one topic: its partitions, their leaders, and their failures.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use spanmq_hash::HashMap;

use super::batch::{Batch, Sequence};
use super::offer::Offer;
use crate::reason::Reason;

/// After each failure, the pause grows by an eighth and by this much.
const PAUSE_STEP: Duration = Duration::from_millis(50);
/// The longest pause while Kafka stores other records.
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// The longest pause otherwise. It is below the ten minutes after which Kafka closes an idle
/// connection, so that a retry needs no handshake.
const PAUSE_MAX: Duration = Duration::from_secs(8 * 60);

/// The last failure of a topic or partition. During the pause after it, records fail without a
/// request, however many publishers offer them.
pub(super) struct Failure {
    pub(super) reason: Reason,
    at: Instant,
    pause: Duration,
}

impl Failure {
    fn after(last: Option<&Self>, first_pause: Duration, now: Instant, reason: Reason) -> Self {
        let pause = last.map_or(first_pause, |last| last.pause + last.pause / 8 + PAUSE_STEP);
        Self { reason, at: now, pause: pause.min(PAUSE_MAX) }
    }

    /// `stored_at` is the time when Kafka last stored any batch.
    pub(super) fn is_pausing(&self, now: Instant, stored_at: Option<Instant>) -> bool {
        let pause_max = if stored_at > Some(self.at) { BUSY_PAUSE_MAX } else { PAUSE_MAX };
        now < self.at + self.pause.min(pause_max)
    }
}

#[derive(Default)]
pub(super) struct Partition {
    pub(super) leader: i32,
    /// Whether the partition has failed since its leader was looked up.
    pub(super) is_stale: bool,
    /// `None` before the first batch, and without idempotence.
    pub(super) sequence: Option<Sequence>,
    /// The batch that is in flight or in doubt. No other is sent before it is settled.
    pub(super) batch: Option<Batch>,
    pub(super) failure: Option<Failure>,
}

impl Partition {
    /// Records a failure. The first has no pause, so that a new leader is followed at once.
    pub(super) fn fail(&mut self, now: Instant, reason: Reason) {
        self.failure = Some(Failure::after(self.failure.as_ref(), Duration::ZERO, now, reason));
        self.is_stale = true;
    }
}

pub(super) struct Topic {
    pub(super) partitions: Vec<Partition>,
    /// The time of the last lookup, if it succeeded.
    described_at: Option<Instant>,
    /// A failed lookup, or a denied write.
    pub(super) failure: Option<Failure>,
    pub(super) used_at: Instant,
}

impl Topic {
    pub(super) fn new(now: Instant) -> Self {
        Self { partitions: Vec::new(), described_at: None, failure: None, used_at: now }
    }

    pub(super) fn fail(&mut self, now: Instant, reason: Reason) {
        self.failure = Some(Failure::after(self.failure.as_ref(), PAUSE_STEP, now, reason));
    }

    pub(super) fn end_pauses(&mut self) {
        let of_partitions = self.partitions.iter_mut().flat_map(|it| &mut it.failure);
        of_partitions.chain(&mut self.failure).for_each(|it| it.pause = Duration::ZERO);
    }

    pub(super) fn fail_lookup(&mut self, now: Instant, reason: Reason) {
        self.described_at = None;
        self.fail(now, reason);
    }

    pub(super) fn describe(&mut self, now: Instant, leaders: &[i32]) {
        // A lookup does not show whether writing is allowed, so only its own failure ends here.
        if self.described_at.replace(now).is_none() {
            self.failure = None;
        }
        self.partitions.resize_with(leaders.len(), Partition::default);
        for (partition, leader) in self.partitions.iter_mut().zip(leaders) {
            (partition.leader, partition.is_stale) = (*leader, false);
        }
    }

    /// Whether the topic needs a lookup. One that denies writes is not checked for new partitions.
    pub(super) fn is_stale(&self, now: Instant, age_max: Duration) -> bool {
        self.described_at.is_none_or(|at| self.failure.is_none() && now >= at + age_max)
    }

    /// Groups `slots` by partition. A record of an unsettled batch stays with that batch. Records
    /// without a key go to the first usable partition from `turn` on.
    pub(super) fn route(
        &self,
        (offer, slots): (&Offer, &[usize]),
        turn: usize,
        is_usable: impl Fn(&Partition) -> bool,
    ) -> BTreeMap<usize, Vec<usize>> {
        let (count, mut routed) = (self.partitions.len(), BTreeMap::<_, Vec<_>>::new());
        let Some(first) = turn.checked_rem(count) else { return routed };
        let mut turns = (first..count).chain(0..first);
        let keyless = turns.find(|index| is_usable(&self.partitions[*index])).unwrap_or(first);
        let mut unsettled = HashMap::default();
        for (index, partition) in self.partitions.iter().enumerate() {
            unsettled.extend(partition.batch.iter().flat_map(|it| &it.ids).map(|id| (id, index)));
        }
        for (slot, record) in slots.iter().filter_map(|slot| Some((*slot, offer.record(*slot)?))) {
            let index = unsettled.get(&record.id).copied().or_else(|| record.partition(count));
            routed.entry(index.unwrap_or(keyless)).or_default().push(slot);
        }
        routed
    }
}
