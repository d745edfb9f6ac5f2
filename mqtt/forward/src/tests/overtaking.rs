//! Messages that are in flight when the receiver's disk has space again.

use std::ops::Range;

use spanmq_queue::NO_SPACE;

use super::*;

fn frame(sequences: Range<u64>) -> Vec<Item> {
    sequences.map(|sequence| Item { sequence, acknowledged: true, ..item(0) }).collect()
}

fn deferred(sequences: Range<u64>) -> Received {
    Received { answers: vec![(sequences, Outcome::Refused(BUSY))], ..Received::default() }
}

/// Lets a full disk refuse the messages one by one, and then have space again.
fn refuse(receiver: &mut Receiver, now: Instant, sequences: Range<u64>) {
    receiver.set_full(true);
    for one in sequences.map(|sequence| sequence..sequence + 1) {
        assert_eq!(receiver.items(now, 9, frame(one.clone())).deliver.len(), 1);
        receiver.done(now, 9, (one, Outcome::Refused(NO_SPACE)));
    }
    receiver.set_full(false);
}

/// Delivers the messages while the disk is full. It has space again before their outcome is known.
fn leave_unanswered(receiver: &mut Receiver, now: Instant, sequences: Range<u64>) {
    receiver.set_full(true);
    assert_eq!(receiver.items(now, 9, frame(sequences.clone())).deliver, frame(sequences));
    receiver.set_full(false);
}

#[test]
fn resend_waits_for_an_earlier_message_whose_refusal_is_reported_late() {
    let (mut receiver, now) = (Receiver::default(), Instant::now());
    leave_unanswered(&mut receiver, now, 1..3);
    refuse(&mut receiver, now, 3..4);
    let later = now + Limits::default().pause;
    assert_eq!(receiver.items(later, 9, frame(1..5)), deferred(3..5));
    receiver.done(later, 9, (1..3, Outcome::Refused(BUSY)));
    let resent = receiver.items(later + Limits::default().pause, 9, frame(1..5));
    assert_eq!((resent.deliver, resent.again), (frame(1..5), vec![1, 2, 3]));
}

#[test]
fn refusal_reported_after_the_disk_has_space_defers_new_messages() {
    let (mut receiver, now) = (Receiver::default(), Instant::now());
    leave_unanswered(&mut receiver, now, 1..2);
    receiver.done(now, 9, (1..2, Outcome::Refused(BUSY)));
    assert_eq!(receiver.items(now, 9, frame(2..3)), deferred(2..3));
    assert_eq!(receiver.items(now, 9, frame(1..3)).deliver, frame(1..3));
}

#[test]
fn message_accepted_despite_a_full_disk_defers_nothing_once_answered() {
    let (mut receiver, now) = (Receiver::default(), Instant::now());
    leave_unanswered(&mut receiver, now, 1..2);
    receiver.done(now, 9, (1..2, Outcome::Held));
    assert_eq!(receiver.items(now, 9, frame(2..3)).deliver, frame(2..3));
}

#[test]
fn new_messages_wait_for_the_repeat_of_a_refused_one() {
    let (mut receiver, now) = (Receiver::default(), Instant::now());
    refuse(&mut receiver, now, 1..3);
    assert_eq!(receiver.items(now, 9, frame(3..5)), deferred(3..5));
    let resent = receiver.items(now, 9, frame(1..6));
    assert_eq!((resent.deliver, resent.again), (frame(1..6), vec![1, 2]));
}

#[test]
fn rest_of_a_resend_waits_for_a_message_that_was_refused_again() {
    let (mut receiver, now) = (Receiver::default(), Instant::now());
    refuse(&mut receiver, now, 1..5);
    refuse(&mut receiver, now, 1..3);
    assert_eq!(receiver.items(now, 9, frame(3..5)), deferred(3..5));
    assert_eq!(receiver.items(now, 9, frame(1..5)).again, [1, 2, 3, 4]);
}

#[test]
fn sender_that_repeats_nothing_is_refused_only_until_it_has_paused() {
    let (mut receiver, now) = (Receiver::default(), Instant::now());
    refuse(&mut receiver, now, 1..2);
    assert_eq!(receiver.items(now, 9, frame(2..3)), deferred(2..3));
    let later = now + Limits::default().pause;
    assert_eq!(receiver.items(later, 9, frame(3..4)).deliver, frame(3..4));
    refuse(&mut receiver, later, 4..5);
    let next_day = later + Duration::from_hours(24);
    assert_eq!(receiver.items(next_day, 9, frame(5..6)).deliver, frame(5..6));
}

/// Lets a home refuse message 1 as busy. The home still counts as full afterwards.
fn full_and_busy(now: Instant) -> Receiver {
    let mut receiver = Receiver::default();
    receiver.set_full(true);
    receiver.items(now, 9, frame(1..2));
    receiver.done(now, 9, (1..2, Outcome::Refused(BUSY)));
    receiver
}

#[test]
fn full_home_defers_a_publisher_that_was_refused_as_busy() {
    let now = Instant::now();
    let mut receiver = full_and_busy(now);
    assert_eq!(receiver.items(now, 9, frame(2..3)), deferred(2..3));
    let resent = receiver.items(now + Limits::default().pause, 9, frame(1..3));
    assert_eq!((resent.deliver, resent.again), (frame(1..3), vec![1]));
}

#[test]
fn full_home_defers_neither_other_publishers_nor_qos_0() {
    let (now, first) = (Instant::now(), frame(1..2).remove(0));
    let items = vec![
        Item { sequence: 2, lane: first.lane + 1, ..first.clone() },
        Item { sequence: 3, acknowledged: false, ..first },
    ];
    assert_eq!(full_and_busy(now).items(now, 9, items.clone()).deliver, items);
}

#[test]
fn deferred_message_is_not_overtaken_when_the_disk_fills_again() {
    let (mut receiver, now) = (Receiver::default(), Instant::now());
    refuse(&mut receiver, now, 1..2);
    assert_eq!(receiver.items(now, 9, frame(2..3)), deferred(2..3));
    receiver.set_full(true);
    assert_eq!(receiver.items(now, 9, frame(3..4)), deferred(3..4));
}
