//! Queues the undelivered shared-subscription messages of ended sessions, and limits how many are
//! on their way to other group members.

use std::collections::VecDeque;
use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{DropReason, Message};
use spanmq_topic::SharedFilter;

use crate::ports::Outcome;

/// Maximum number of an ended session's shared-subscription messages that may be on their way to
/// other group members at a time, counted per worker.
const WINDOW: usize = 128;
/// Maximum total size of the queued messages per worker. Further ones are dropped and counted.
const WEIGHT_MAX: usize = 256 << 20;

#[derive(Default)]
pub(crate) struct Leftovers {
    waiting: VecDeque<(Arc<SharedFilter>, Arc<Message>)>,
    weight: usize,
    /// Number of messages rerouted to other group members that have no outcome yet, plus the number
    /// of unfinished reads of such messages from the session store.
    in_flight: usize,
}

impl Leftovers {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight == 0
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Notes that a read of an ended session's messages from disk has begun. It counts as one
    /// message in flight until it ends.
    pub(crate) fn begin_load(&mut self) {
        self.in_flight += 1;
    }

    pub(crate) fn end_load(&mut self) {
        self.in_flight -= 1;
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
        WINDOW.saturating_sub(self.in_flight)
    }

    /// Takes the next message to route. Its outcome goes to [`Self::on_outcome`].
    pub(crate) fn pop(&mut self) -> Option<(Arc<SharedFilter>, Arc<Message>)> {
        let (filter, message) = self.waiting.pop_front()?;
        self.weight -= message.weight();
        self.in_flight += 1;
        Some((filter, message))
    }

    /// Records the outcome of a rerouted message. Returns a drop reason if the caller must count it
    /// as dropped.
    pub(crate) fn on_outcome(&mut self, outcome: Outcome) -> Option<DropReason> {
        self.in_flight -= 1;
        if self.waiting.is_empty() {
            self.waiting = VecDeque::new();
        }
        // Do not report a message that a full group refused (`QUOTA_EXCEEDED`) as dropped, because
        // that drop has been counted already.
        let is_settled =
            matches!(outcome, Outcome::Held | Outcome::Refused(ReasonCode::QUOTA_EXCEEDED));
        (!is_settled).then_some(DropReason::Offline)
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
        leftovers.pop().unwrap();
        assert_eq!((leftovers.room(), leftovers.is_empty()), (WINDOW - 1, false));
        assert_eq!(leftovers.on_outcome(Outcome::NoSubscribers), Some(DropReason::Offline));
        assert!(leftovers.is_empty());
    }
}
