//! A ticket counts a message's pending destinations and combines their outcomes for its owner.
//! A batch collects the outcomes of several messages for a sender outside the workers.

use spanmq_queue::Gather;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{FlowId, Overflow};

use super::mail::{HomeKey, SlotKey, TicketAddress};
use crate::passes::PassId;
use crate::ports::{BUSY, Done, NO_SPACE, NOT_RETAINED, Outcome, Outcomes};

/// Placeholder in a batch's ticket list for a message whose outcome is not needed.
pub(super) const NO_TICKET: u32 = u32::MAX;

/// The outcome of a message whose home has left this node. Its sender gets no answer, as if the node
/// had failed, and so sends it again to the next primary.
pub(super) const HOME_LEFT: Outcome = Outcome::Refused(ReasonCode::SERVER_MOVED);

/// The recipient of a ticket's combined outcome.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Owner {
    /// The outcome is discarded. The ticket lets a QoS 0 message wait for a full shared group.
    Nobody,
    /// The publishing client, which is connected to this worker.
    Flow { key: SlotKey, flow: FlowId },
    /// The outcome goes to a ticket on another worker, which passed the message to this one.
    Worker(TicketAddress),
    /// One message of a batch from outside the workers: from a local publisher such as the API
    /// (`is_publisher`), or from another node.
    Batch { batch: u32, index: u32, is_publisher: bool, pass: Option<PassId> },
    /// The outcome confirms a message that went directly to another home of this node.
    Direct { index: u32 },
    /// The outcome goes to the pending dispatch of a message to the chosen member of a shared
    /// group.
    GroupDispatch { index: u32 },
    /// The outcome goes to the pending redelivery of a shared-group message from a session of this
    /// worker.
    Redelivery { home: HomeKey, index: u32 },
    /// The ticket tracks a shared-group message that is routed again, because its session ended
    /// without delivering it.
    Leftover { home: HomeKey, index: u32 },
    /// The ticket tracks the copy of a message that is queued for an offline group member.
    Stranded { home: HomeKey, index: u32 },
    /// The ticket tracks a will message. Once the will is published, that is reported to the
    /// directory.
    Will { index: u32 },
}

impl Owner {
    /// The ticket owner that records its outcome as that of message `index` in a batch from another
    /// node.
    pub(super) fn of_peer(batch: u32, index: usize, pass: Option<PassId>) -> Self {
        let index = u32::try_from(index).unwrap_or(u32::MAX);
        Self::Batch { batch, index, is_publisher: false, pass }
    }

    /// Whether the ticket's outcome goes to the message's original publisher. Other recipients need
    /// to see every refusal, because they may try another destination.
    fn is_publisher(self) -> bool {
        matches!(self, Self::Flow { .. } | Self::Batch { is_publisher: true, .. })
    }
}

/// The immediate result of routing a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Matched {
    /// No subscriber matches.
    Nobody,
    /// The message went to a destination that reports its own outcome to the ticket, and may
    /// refuse.
    Asked,
    /// At least one subscriber matches.
    Taken,
}

impl Matched {
    pub(crate) fn of(matched: bool) -> Self {
        if matched { Self::Taken } else { Self::Nobody }
    }

    /// The outcome that this routing result adds to the message's ticket: `Held` for `Taken`,
    /// otherwise `NoSubscribers`.
    pub(crate) fn outcome(self) -> Outcome {
        if self == Self::Taken { Outcome::Held } else { Outcome::NoSubscribers }
    }
}

#[derive(Debug)]
struct Ticket {
    owner: Owner,
    /// Number of destinations that have not answered.
    open: u32,
    outcome: Outcome,
}

/// All open tickets and batches of one worker.
#[derive(Debug)]
pub(crate) struct Tickets {
    entries: slab::Slab<Ticket>,
    batches: slab::Slab<Gather<Outcome, Done<Outcomes>>>,
    overflow: Overflow,
}

impl Tickets {
    pub(crate) fn new(overflow: Overflow) -> Self {
        Self { entries: slab::Slab::new(), batches: slab::Slab::new(), overflow }
    }

    /// Opens a ticket whose count of pending destinations starts at 1, so that it cannot complete
    /// during routing. The caller releases that count after routing the message.
    #[inline(always)] // Builds the ticket in place.
    pub(crate) fn open(&mut self, owner: Owner) -> u32 {
        self.insert(Ticket { owner, open: 1, outcome: Outcome::NoSubscribers })
    }

    /// Opens a ticket for a message that is known to have a subscriber. It starts with one pending
    /// destination, so the caller must not add the first destination to it.
    pub(super) fn open_matched(&mut self, owner: Owner) -> u32 {
        self.insert(Ticket { owner, open: 1, outcome: Outcome::Held })
    }

    #[inline(always)]
    fn insert(&mut self, ticket: Ticket) -> u32 {
        u32::try_from(self.entries.insert(ticket)).expect("fewer than 2^32 tickets")
    }

    /// Adds one pending destination to `ticket`. Does nothing if `ticket` is `None`.
    pub(crate) fn hold(&mut self, ticket: impl Into<Option<u32>>) {
        if let Some(ticket) = ticket.into().and_then(|it| self.entries.get_mut(it as usize)) {
            ticket.open += 1;
        }
    }

    /// The pass in which a peer has sent the message of `ticket`.
    #[inline]
    pub(super) fn pass_of(&self, ticket: Option<u32>) -> Option<PassId> {
        match self.entries.get(ticket? as usize)?.owner {
            Owner::Batch { pass, .. } | Owner::Worker(TicketAddress { pass, .. }) => pass,
            _ => None,
        }
    }

    /// Records a refusal by a destination that was not added. The ticket stays open.
    pub(crate) fn refuse(&mut self, ticket: Option<u32>, code: ReasonCode) {
        if let Some(ticket) = ticket {
            self.hold(ticket);
            self.record(ticket, Outcome::Refused(code));
        }
    }

    /// Records one destination's outcome while the message is still being routed. The ticket stays
    /// open.
    #[inline]
    pub(super) fn record(&mut self, ticket: u32, outcome: Outcome) {
        let ended = self.release(ticket, outcome);
        debug_assert!(ended.is_none(), "whoever routes a message keeps its ticket open");
    }

    /// Records one destination's outcome. After the last, returns the owner and the combined
    /// outcome.
    #[inline(always)] // Keeps the result in registers.
    pub(crate) fn release(&mut self, ticket: u32, outcome: Outcome) -> Option<(Owner, Outcome)> {
        let entry = self.entries.get_mut(ticket as usize)?;
        let is_publisher = entry.owner.is_publisher();
        let outcome =
            if is_publisher { despite_full_queues(outcome, self.overflow) } else { outcome };
        entry.outcome = sum(entry.outcome, outcome);
        entry.open = entry.open.saturating_sub(1);
        if entry.open > 0 {
            return None;
        }
        let Ticket { owner, outcome, .. } = self.entries.remove(ticket as usize);
        Some((owner, outcome))
    }

    /// Starts to collect the outcomes of a batch of `len` messages. `done` gets them once every
    /// message has its outcome and `close_batch` has been called.
    pub(super) fn open_batch(&mut self, len: usize, done: Done<Outcomes>) -> u32 {
        let outcomes = vec![Outcome::NoSubscribers; len];
        let batch = self.batches.insert(Gather::new(outcomes, len + 1, done));
        u32::try_from(batch).expect("fewer than 2^32 batches")
    }

    /// Opens the ticket of a local publisher's batch that has only one message.
    pub(super) fn open_single(&mut self, done: Done<Outcomes>) -> u32 {
        let batch = self.open_batch(1, done);
        let ticket = self.open(Owner::Batch { batch, index: 0, is_publisher: true, pass: None });
        self.close_batch(batch);
        ticket
    }

    /// Like [`Self::release`], for a ticket that an [`Owner::Batch`] owns. Passes the combined outcome
    /// to that batch.
    #[inline]
    pub(super) fn release_in_batch(&mut self, ticket: u32, outcome: Outcome) {
        match self.release(ticket, outcome) {
            Some((Owner::Batch { batch, index, .. }, outcome)) => {
                self.answer_batch(batch, index as usize, outcome)
            }
            other => debug_assert!(other.is_none(), "the ticket belongs to a batch"),
        }
    }

    /// Records the outcome of message `index` of a batch.
    pub(super) fn answer_batch(&mut self, batch: u32, index: usize, outcome: Outcome) {
        self.add_to_batch(batch, Some((index, outcome)));
    }

    /// Notes that all messages of a batch have been routed.
    pub(super) fn close_batch(&mut self, batch: u32) {
        self.add_to_batch(batch, None);
    }

    fn add_to_batch(&mut self, batch: u32, answer: Option<(usize, Outcome)>) {
        let Some(gather) = self.batches.get_mut(batch as usize) else { return };
        if let Some((done, outcomes)) = gather.add(answer) {
            self.batches.remove(batch as usize);
            if !outcomes.contains(&HOME_LEFT) {
                done.answer(outcomes.into());
            }
        }
    }
}

/// With `drop_oldest`, turns a full-queue refusal into success. The subscriber's side counts the
/// loss, and the publisher is not affected.
fn despite_full_queues(outcome: Outcome, overflow: Overflow) -> Outcome {
    let ignored =
        overflow == Overflow::DropOldest && outcome == Outcome::Refused(ReasonCode::QUOTA_EXCEEDED);
    if ignored { Outcome::Held } else { outcome }
}

/// Combines two outcomes. A refusal wins over `Held`, which wins over `NoSubscribers`. Among
/// refusals, [`HOME_LEFT`] has the highest priority, then a temporary one, and `NOT_RETAINED` the lowest.
/// [`BUSY`] wins over [`NO_SPACE`], or a session could wait for its peer's next pass for ever.
fn sum(a: Outcome, b: Outcome) -> Outcome {
    match (a, b) {
        (HOME_LEFT, _) | (_, HOME_LEFT) => HOME_LEFT,
        (Outcome::Refused(_), Outcome::Refused(NOT_RETAINED)) => a,
        (Outcome::Refused(NO_SPACE), Outcome::Refused(BUSY)) => b,
        (Outcome::Refused(_), Outcome::Refused(_)) if a.is_final() => b,
        (Outcome::Refused(code), _) | (_, Outcome::Refused(code)) => Outcome::Refused(code),
        (Outcome::Held, _) | (_, Outcome::Held) => Outcome::Held,
        (Outcome::NoSubscribers, Outcome::NoSubscribers) => Outcome::NoSubscribers,
    }
}

#[cfg(test)]
mod tests;
