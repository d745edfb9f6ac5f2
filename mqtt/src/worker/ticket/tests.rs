use super::*;

#[test]
fn full_queue_refuses_the_publisher_only_with_drop_newest() {
    let full = Outcome::Refused(ReasonCode::QUOTA_EXCEEDED);
    assert_eq!(despite_full_queues(full, Overflow::DropOldest), Outcome::Held);
    assert_eq!(despite_full_queues(full, Overflow::DropNewest), full);
    let busy = despite_full_queues(Outcome::Refused(BUSY), Overflow::DropOldest);
    assert_eq!(busy.for_publisher(), full, "a full disk refuses");
}

const OWNER: Owner = Owner::Batch { batch: 1, index: 0, is_publisher: true, pass: None };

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
fn busy_takes_priority_over_a_lack_of_space() {
    let (no_space, busy) = (Outcome::Refused(NO_SPACE), Outcome::Refused(BUSY));
    assert_eq!((sum(no_space, busy), sum(busy, no_space)), (busy, busy));
}

#[test]
fn with_drop_oldest_a_full_queue_refuses_shared_group_delivery_but_not_a_publisher() {
    let full = Outcome::Refused(0x97.into());
    let mut tickets = Tickets::new(Overflow::DropOldest);
    for (owner, expected) in [(OWNER, Outcome::Held), (Owner::GroupDispatch { index: 0 }, full)] {
        let ticket = tickets.open(owner);
        assert_eq!(tickets.release(ticket, full).unwrap().1, expected);
    }
    let ticket = tickets.open(OWNER);
    tickets.hold(ticket);
    tickets.release(ticket, Outcome::Refused(NOT_RETAINED));
    let (_, outcome) = tickets.release(ticket, full).unwrap();
    assert_eq!(outcome, Outcome::Refused(NOT_RETAINED));
}

#[test]
fn batch_outcomes_are_reported_only_after_the_batch_is_marked_complete() {
    let (reply, answered) = std::sync::mpsc::channel();
    let mut tickets = Tickets::new(Overflow::DropNewest);
    let batch = tickets.open_batch(2, Done::new(move |outcomes| reply.send(outcomes).unwrap()));
    tickets.answer_batch(batch, 1, Outcome::Held);
    tickets.answer_batch(batch, 0, Outcome::NoSubscribers);
    assert!(answered.try_recv().is_err());
    tickets.close_batch(batch);
    let outcomes = answered.try_recv().unwrap().unwrap();
    assert_eq!([outcomes.get(0), outcomes.get(1)], [Outcome::NoSubscribers, Outcome::Held]);
}
