//! Queues the undelivered shared-subscription messages of ended sessions, and limits how many are
//! on their way to other group members. Those on disk are read in portions.

use std::collections::VecDeque;
use std::sync::Arc;

use slab::Slab;
use spanmq_session::{DropReason, Message, MessageId};
use spanmq_topic::SharedFilter;

use crate::ports::Outcome;

/// Maximum number of an ended session's shared-subscription messages that may be on their way to
/// other group members at a time, counted per worker.
const WINDOW: usize = 128;
/// Maximum total size of the queued messages per worker. Further ones are dropped and counted.
const WEIGHT_MAX: usize = 256 << 20;
/// Maximum number of messages and bytes in one read from disk, which has at least one message.
const PORTION_MAX: (usize, u64) = (1_024, 1 << 20);

type Leftover = (Arc<SharedFilter>, Arc<Message>);

#[derive(Default)]
pub(crate) struct Leftovers {
    waiting: VecDeque<Leftover>,
    /// The messages that are still on disk, each with its weight.
    stored: VecDeque<(Arc<SharedFilter>, MessageId, u32)>,
    /// The weight of `waiting` and `in_flight`.
    weight: usize,
    /// The messages that were rerouted to other group members, and have no outcome yet.
    in_flight: Slab<Leftover>,
    /// The number of unfinished reads of such messages from the session store.
    loads: usize,
}

impl Leftovers {
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_waiting() && self.in_flight.is_empty() && self.loads == 0
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.stored.is_empty()
    }

    /// Queues messages that the store keeps on disk.
    pub(crate) fn push_stored(&mut self, stored: Vec<(Arc<SharedFilter>, MessageId, u32)>) {
        self.stored.extend(stored);
    }

    /// Takes the next messages to read from disk, of about `bytes_max`. There are none during a read,
    /// or while memory holds that much. The read counts as one message in flight until it ends.
    pub(crate) fn begin_load(&mut self, bytes_max: u64) -> Vec<(Arc<SharedFilter>, MessageId)> {
        let (mut portion, mut bytes) = (Vec::new(), 0);
        let bytes_max = bytes_max.clamp(1, PORTION_MAX.1);
        if self.loads > 0 || self.weight as u64 >= bytes_max {
            return portion;
        }
        while bytes < bytes_max
            && portion.len() < PORTION_MAX.0
            && let Some((filter, id, weight)) = self.stored.pop_front()
        {
            bytes += u64::from(weight);
            portion.push((filter, id));
        }
        if self.stored.is_empty() {
            self.stored = VecDeque::new();
        }
        self.loads += usize::from(!portion.is_empty());
        portion
    }

    pub(crate) fn end_load(&mut self) {
        self.loads -= 1;
    }

    /// Queues an ended session's message for rerouting to another member of its shared group. Fails
    /// with the drop reason for the metrics if this queue is full, or if `message` is `None`
    /// because it could not be read from disk.
    pub(crate) fn push(
        &mut self,
        filter: Arc<SharedFilter>,
        message: Option<Arc<Message>>,
    ) -> Result<(), DropReason> {
        let message = message.ok_or(DropReason::Lost)?;
        if self.weight >= WEIGHT_MAX {
            return Err(DropReason::QueueFull);
        }
        self.weight += message.weight();
        self.waiting.push_back((filter, message));
        Ok(())
    }

    /// The number of messages that may be rerouted now without exceeding the in-flight limit.
    pub(crate) fn room(&self) -> usize {
        WINDOW.saturating_sub(self.in_flight.len() + self.loads)
    }

    /// Takes the next message to route. Its outcome goes with its index to [`Self::on_outcome`].
    pub(crate) fn pop(&mut self) -> Option<(u32, Leftover)> {
        let (filter, message) = self.waiting.pop_front()?;
        let index = self.in_flight.insert((filter.clone(), message.clone()));
        Some((index as u32, (filter, message)))
    }

    /// Records the outcome of a rerouted message. Returns it if no member has taken it.
    pub(crate) fn on_outcome(&mut self, index: u32, outcome: Outcome) -> Option<Leftover> {
        let leftover = self.in_flight.try_remove(index as usize);
        self.weight -= leftover.as_ref().map_or(0, |(_, message)| message.weight());
        if self.waiting.is_empty() {
            self.waiting = VecDeque::new();
        }
        leftover.filter(|_| outcome != Outcome::Held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::groups::sample;

    #[test]
    fn rerouted_message_counts_as_in_flight_until_its_outcome_arrives() {
        let ((message, filter), mut leftovers) = (sample(), Leftovers::default());
        leftovers.push(filter, Some(message)).unwrap();
        let (index, _) = leftovers.pop().unwrap();
        assert_eq!((leftovers.room(), leftovers.is_empty()), (WINDOW - 1, false));
        assert!(leftovers.on_outcome(index, Outcome::NoSubscribers).is_some());
        assert!(leftovers.is_empty());
    }

    #[test]
    fn stored_messages_are_read_in_order_and_only_as_earlier_ones_arrive() {
        let ((message, filter), mut leftovers) = (sample(), Leftovers::default());
        let stored = (0..3).map(|number| (filter.clone(), MessageId([number; 16]), 60));
        leftovers.push_stored(stored.collect());
        let next =
            |of: &mut Leftovers| Vec::from_iter(of.begin_load(100).iter().map(|it| it.1.0[0]));
        assert_eq!(next(&mut leftovers), [0, 1]);
        assert!(next(&mut leftovers).is_empty(), "one read at a time");
        leftovers.end_load();
        leftovers.push(filter, Some(message)).unwrap();
        let (index, _) = leftovers.pop().unwrap();
        assert!(next(&mut leftovers).is_empty() && leftovers.has_waiting());
        leftovers.on_outcome(index, Outcome::Held);
        assert_eq!(next(&mut leftovers), [2]);
        leftovers.end_load();
        assert!(leftovers.is_empty());
    }
}
