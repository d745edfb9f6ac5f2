//! Tickets: who waits until every destination of a message holds it.

use spanmq_session::reason::QUOTA_EXCEEDED;
use spanmq_session::{FlowId, Overflow};

use super::mail::{SlotKey, TicketAddress};
use crate::ports::{NOT_RETAINED, Outcome};

/// Stands for "nobody waits" in the list of a batch's tickets.
pub(super) const NO_TICKET: u32 = u32::MAX;

/// Who is told in the end.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Owner {
    /// The client that published, on this worker.
    Flow { key: SlotKey, flow: FlowId },
    /// The worker of the publisher.
    Worker(TicketAddress),
    /// One message of a batch that came from outside of the workers: of somebody who publishes it,
    /// or of another node.
    Batch { batch: u32, index: u32, is_publisher: bool },
    /// A message for a shared group, of which a member was chosen.
    GroupDispatch { index: u32 },
    /// A session of this worker that redelivers a message of a shared group.
    Redelivery { index: u32 },
    /// The messages that ended sessions have left to their shared groups.
    Leftover,
    /// The directory, which keeps the will until it is out.
    Will { index: u32 },
}

impl Owner {
    /// A message in a batch of another node.
    pub(super) fn of_peer(batch: u32, index: usize) -> Self {
        Self::Batch { batch, index: u32::try_from(index).unwrap_or(u32::MAX), is_publisher: false }
    }

    /// The others may know somebody else who takes the message.
    fn is_publisher(self) -> bool {
        matches!(self, Self::Flow { .. } | Self::Batch { is_publisher: true, .. })
    }
}

/// What is known of a message when its destinations are found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Matched {
    /// Nobody wants it.
    Nobody,
    /// Somebody was asked, who holds the ticket and answers for himself: he may have to refuse.
    Asked,
    /// A subscriber has it.
    Taken,
}

impl Matched {
    pub(crate) fn of(matched: bool) -> Self {
        if matched { Self::Taken } else { Self::Nobody }
    }

    /// What the ticket is told by whoever found the destinations.
    pub(crate) fn outcome(self) -> Outcome {
        if self == Self::Taken { Outcome::Held } else { Outcome::NoSubscribers }
    }
}

#[derive(Debug)]
struct Ticket {
    owner: Owner,
    /// Destinations that have not answered.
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

    /// A ticket that is held once, by the caller, until it has found all destinations.
    pub(crate) fn open(&mut self, owner: Owner) -> u32 {
        self.insert(Ticket { owner, open: 1, outcome: Outcome::NoSubscribers })
    }

    /// A ticket for a message that is known to have a subscriber. Its first destination holds it.
    pub(super) fn open_matched(&mut self, owner: Owner) -> u32 {
        self.insert(Ticket { owner, open: 1, outcome: Outcome::Held })
    }

    fn insert(&mut self, ticket: Ticket) -> u32 {
        u32::try_from(self.entries.insert(ticket)).expect("fewer than 2^32 tickets")
    }

    /// One more destination.
    pub(crate) fn hold(&mut self, ticket: u32) {
        if let Some(ticket) = self.entries.get_mut(ticket as usize) {
            ticket.open += 1;
        }
    }

    /// A destination answered; the last answer yields the owner and the sum of all.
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

/// With `drop_oldest`, a full queue costs only its owner, who counts the loss; the publisher is not told.
fn despite_full_queues(outcome: Outcome, overflow: Overflow) -> Outcome {
    let ignored = overflow == Overflow::DropOldest && outcome == Outcome::Refused(QUOTA_EXCEEDED);
    if ignored { Outcome::Held } else { outcome }
}

/// A refusal by any destination refuses the whole, before others one that passes, and last that it is
/// not retained; one that holds it makes it matched.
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
    fn a_publisher_hears_of_full_queues_only_where_these_refuse() {
        let full = Outcome::Refused(QUOTA_EXCEEDED);
        assert_eq!(despite_full_queues(full, Overflow::DropOldest), Outcome::Held);
        assert_eq!(despite_full_queues(full, Overflow::DropNewest), full);
        let busy = despite_full_queues(Outcome::Refused(BUSY), Overflow::DropOldest);
        assert_eq!(busy.for_publisher(), full, "a full disk refuses");
    }

    const OWNER: Owner = Owner::Batch { batch: 1, index: 0, is_publisher: true };

    #[test]
    fn the_owner_is_told_when_the_last_destination_has_answered() {
        let mut tickets = Tickets::new(Overflow::DropNewest);
        let ticket = tickets.open(OWNER);
        tickets.hold(ticket);
        assert!(tickets.release(ticket, Outcome::NoSubscribers).is_none());
        let (_, outcome) = tickets.release(ticket, Outcome::Held).unwrap();
        assert_eq!(outcome, Outcome::Held);
        assert!(tickets.release(ticket, Outcome::Held).is_none(), "a late answer is harmless");
    }

    #[test]
    fn one_refusal_refuses_the_whole() {
        let mut tickets = Tickets::new(Overflow::DropNewest);
        let ticket = tickets.open(OWNER);
        tickets.hold(ticket);
        tickets.release(ticket, Outcome::Refused(0x97));
        let (_, outcome) = tickets.release(ticket, Outcome::Held).unwrap();
        assert_eq!(outcome, Outcome::Refused(0x97));
    }

    #[test]
    fn whoever_can_try_again_is_told_so() {
        let (full, busy) = (Outcome::Refused(0x97), Outcome::Refused(BUSY));
        assert_eq!((sum(full, busy), sum(busy, full)), (busy, busy));
    }

    #[test]
    fn where_the_oldest_gives_way_a_full_queue_is_no_refusal_but_for_who_knows_others() {
        let full = Outcome::Refused(0x97);
        let mut tickets = Tickets::new(Overflow::DropOldest);
        for (owner, told) in [(OWNER, Outcome::Held), (Owner::GroupDispatch { index: 0 }, full)] {
            let ticket = tickets.open(owner);
            assert_eq!(tickets.release(ticket, full).unwrap().1, told);
        }
        let ticket = tickets.open(OWNER);
        tickets.hold(ticket);
        tickets.release(ticket, Outcome::Refused(NOT_RETAINED));
        let (_, outcome) = tickets.release(ticket, full).unwrap();
        assert_eq!(outcome, Outcome::Refused(NOT_RETAINED));
    }
}
