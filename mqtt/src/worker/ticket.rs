//! A ticket counts a message's pending destinations and combines their outcomes for its owner.

use spanmq_reason_code::ReasonCode;
use spanmq_session::{FlowId, Overflow};

use super::mail::{SlotKey, TicketAddress};
use crate::ports::{NOT_RETAINED, Outcome};

/// Placeholder in a batch's ticket list for a message whose outcome is not needed.
pub(super) const NO_TICKET: u32 = u32::MAX;

/// The recipient of a ticket's combined outcome.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Owner {
    /// The publishing client, which is connected to this worker.
    Flow { key: SlotKey, flow: FlowId },
    /// A ticket on the worker that sent the delivery.
    Worker(TicketAddress),
    /// One message of a batch from outside the workers: from a local publisher such as the API
    /// (`is_publisher`), or from another node.
    Batch { batch: u32, index: u32, is_publisher: bool },
    /// The dispatch of a message to the chosen member of a shared group.
    GroupDispatch { index: u32 },
    /// The redelivery of a shared-group message from a session of this worker.
    Redelivery { index: u32 },
    /// The rerouting of a shared-group message that an ended session did not deliver.
    Leftover,
    /// A will, whose publication is then reported to the directory.
    Will { index: u32 },
}

impl Owner {
    /// The owner for message `index` of a batch from another node.
    pub(super) fn of_peer(batch: u32, index: usize) -> Self {
        Self::Batch { batch, index: u32::try_from(index).unwrap_or(u32::MAX), is_publisher: false }
    }

    /// Whether the owner is the original publisher. Other owners need to see every refusal, because
    /// they may try another destination.
    fn is_publisher(self) -> bool {
        matches!(self, Self::Flow { .. } | Self::Batch { is_publisher: true, .. })
    }
}

/// The immediate result of routing a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Matched {
    /// No subscriber matches.
    Nobody,
    /// Passed to a destination that reports its own outcome to the ticket, and may refuse.
    Asked,
    /// At least one subscriber matches.
    Taken,
}

impl Matched {
    pub(crate) fn of(matched: bool) -> Self {
        if matched { Self::Taken } else { Self::Nobody }
    }

    /// The outcome that the routing step itself contributes to the ticket.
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

/// All open tickets of one worker.
#[derive(Debug)]
pub(crate) struct Tickets {
    entries: slab::Slab<Ticket>,
    overflow: Overflow,
}

impl Tickets {
    pub(crate) fn new(overflow: Overflow) -> Self {
        Self { entries: slab::Slab::new(), overflow }
    }

    /// Opens a ticket with one pending count, which the caller releases after routing the message.
    pub(crate) fn open(&mut self, owner: Owner) -> u32 {
        self.insert(Ticket { owner, open: 1, outcome: Outcome::NoSubscribers })
    }

    /// Opens a ticket for a message that is known to have a subscriber. Its initial pending count
    /// belongs to the first destination.
    pub(super) fn open_matched(&mut self, owner: Owner) -> u32 {
        self.insert(Ticket { owner, open: 1, outcome: Outcome::Held })
    }

    fn insert(&mut self, ticket: Ticket) -> u32 {
        u32::try_from(self.entries.insert(ticket)).expect("fewer than 2^32 tickets")
    }

    /// Adds one pending destination to a ticket.
    pub(crate) fn hold(&mut self, ticket: u32) {
        if let Some(ticket) = self.entries.get_mut(ticket as usize) {
            ticket.open += 1;
        }
    }

    /// Records one destination's outcome. After the last, returns the owner and the combined
    /// outcome.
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
}

/// With `drop_oldest`, turns a full-queue refusal into success. The subscriber's side counts the
/// loss, and the publisher is not affected.
fn despite_full_queues(outcome: Outcome, overflow: Overflow) -> Outcome {
    let ignored =
        overflow == Overflow::DropOldest && outcome == Outcome::Refused(ReasonCode::QUOTA_EXCEEDED);
    if ignored { Outcome::Held } else { outcome }
}

/// Combines two outcomes. A refusal wins over `Held`, which wins over `NoSubscribers`. Among
/// refusals, a temporary one has the highest priority and `NOT_RETAINED` the lowest.
fn sum(a: Outcome, b: Outcome) -> Outcome {
    match (a, b) {
        (Outcome::Refused(_), Outcome::Refused(NOT_RETAINED)) => a,
        (Outcome::Refused(_), Outcome::Refused(_)) if a.is_final() => b,
        (Outcome::Refused(code), _) | (_, Outcome::Refused(code)) => Outcome::Refused(code),
        (Outcome::Held, _) | (_, Outcome::Held) => Outcome::Held,
        (Outcome::NoSubscribers, Outcome::NoSubscribers) => Outcome::NoSubscribers,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::BUSY;

    #[test]
    fn full_queue_refuses_the_publisher_only_with_drop_newest() {
        let full = Outcome::Refused(ReasonCode::QUOTA_EXCEEDED);
        assert_eq!(despite_full_queues(full, Overflow::DropOldest), Outcome::Held);
        assert_eq!(despite_full_queues(full, Overflow::DropNewest), full);
        let busy = despite_full_queues(Outcome::Refused(BUSY), Overflow::DropOldest);
        assert_eq!(busy.for_publisher(), full, "a full disk refuses");
    }

    const OWNER: Owner = Owner::Batch { batch: 1, index: 0, is_publisher: true };

    #[test]
    fn ticket_completes_after_the_last_destination_answers() {
        let mut tickets = Tickets::new(Overflow::DropNewest);
        let ticket = tickets.open(OWNER);
        tickets.hold(ticket);
        assert!(tickets.release(ticket, Outcome::NoSubscribers).is_none());
        let (_, outcome) = tickets.release(ticket, Outcome::Held).unwrap();
        assert_eq!(outcome, Outcome::Held);
        assert!(tickets.release(ticket, Outcome::Held).is_none(), "a late answer is harmless");
    }

    #[test]
    fn one_refusing_destination_refuses_the_publish() {
        let mut tickets = Tickets::new(Overflow::DropNewest);
        let ticket = tickets.open(OWNER);
        tickets.hold(ticket);
        tickets.release(ticket, Outcome::Refused(0x97.into()));
        let (_, outcome) = tickets.release(ticket, Outcome::Held).unwrap();
        assert_eq!(outcome, Outcome::Refused(0x97.into()));
    }

    #[test]
    fn temporary_refusal_takes_priority_over_a_final_one() {
        let (full, busy) = (Outcome::Refused(0x97.into()), Outcome::Refused(BUSY));
        assert_eq!((sum(full, busy), sum(busy, full)), (busy, busy));
    }

    #[test]
    fn drop_oldest_hides_full_queues_from_publishers_but_not_group_dispatch() {
        let full = Outcome::Refused(0x97.into());
        let mut tickets = Tickets::new(Overflow::DropOldest);
        for (owner, expected) in [(OWNER, Outcome::Held), (Owner::GroupDispatch { index: 0 }, full)]
        {
            let ticket = tickets.open(owner);
            assert_eq!(tickets.release(ticket, full).unwrap().1, expected);
        }
        let ticket = tickets.open(OWNER);
        tickets.hold(ticket);
        tickets.release(ticket, Outcome::Refused(NOT_RETAINED));
        let (_, outcome) = tickets.release(ticket, full).unwrap();
        assert_eq!(outcome, Outcome::Refused(NOT_RETAINED));
    }
}
