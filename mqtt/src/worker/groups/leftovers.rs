//! Queues the undelivered shared-subscription messages of ended sessions, and limits how many are
//! on their way to other group members.

use std::collections::VecDeque;
use std::sync::Arc;

use slab::Slab;
use spanmq_session::{DropReason, Message};
use spanmq_topic::SharedFilter;

use crate::ports::Outcome;

/// Maximum number of an ended session's shared-subscription messages that may be on their way to
/// other group members at a time, counted per worker.
const WINDOW: usize = 128;
/// Maximum total size of the queued messages per worker. Further ones are dropped and counted.
const WEIGHT_MAX: usize = 256 << 20;

type Leftover = (Arc<SharedFilter>, Arc<Message>);

#[derive(Default)]
pub(crate) struct Leftovers {
    waiting: VecDeque<Leftover>,
    weight: usize,
    /// The messages that were rerouted to other group members, and have no outcome yet.
    in_flight: Slab<Leftover>,
    /// The number of unfinished reads of such messages from the session store.
    loads: usize,
}

impl Leftovers {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty() && self.loads == 0
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Notes that a read of an ended session's messages from disk has begun. It counts as one
    /// message in flight until it ends.
    pub(crate) fn begin_load(&mut self) {
        self.loads += 1;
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
        self.weight -= message.weight();
        let index = self.in_flight.insert((filter.clone(), message.clone()));
        Some((index as u32, (filter, message)))
    }

    /// Records the outcome of a rerouted message. Returns it if no member has taken it.
    pub(crate) fn on_outcome(&mut self, index: u32, outcome: Outcome) -> Option<Leftover> {
        let leftover = self.in_flight.try_remove(index as usize);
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
}
