mod broken_wire;
mod bursts;
mod frames;
mod overtaking;
mod room;

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::*;

pub(crate) fn item(byte: u8) -> Item {
    Item {
        sequence: 0,
        lane: 1,
        plain: true,
        groups: vec![],
        acknowledged: false,
        message: Bytes::from(vec![byte]),
        rest: None,
        is_fanned_out: false,
    }
}

impl Token for u8 {
    fn part(&self, _: usize) -> Self {
        *self
    }
}

pub(crate) fn append(sender: &mut Sender<u8>, now: Instant, byte: u8) -> Vec<Command<u8>> {
    sender.handle(
        now,
        Event::Append { item: item(byte), token: Some(byte), elsewhere: false, from_link: false },
    )
}

/// Restores a spool, and reads its messages as after a first connection.
fn restore(sender: &mut Sender<u8>, now: Instant, items: Vec<Item>) {
    sender.restore(now, items.iter().map(|it| (it.sequence, it.weight())));
    let all = items.iter().map(|it| it.sequence).collect();
    assert_eq!(sender.handle(now, Event::Up), [Command::Load(all)]);
    sender.handle(now, Event::Down);
    assert_eq!(sender.handle(now, Event::Loaded(Some(items))), []);
}

pub(crate) fn sent(commands: &[Command<u8>]) -> Vec<u8> {
    let frames = commands.iter().filter_map(|c| match c {
        Command::Send(items) => Some(items),
        _ => None,
    });
    frames.flatten().map(|i| i.message[0]).collect()
}

#[test]
fn messages_without_an_outcome_are_resent_in_order_after_a_reconnect() {
    let now = Instant::now();
    let mut sender = Sender::new(Limits::default(), 1);
    sender.handle(now, Event::Up);
    for byte in 1..=3 {
        append(&mut sender, now, byte);
    }
    assert_eq!(sent(&sender.flush(now)), [1, 2, 3]);
    assert_eq!(
        sender.handle(now, Event::Answers(vec![(2..3, Outcome::Held)])),
        [Command::Done(2, Outcome::Held)]
    );
    sender.handle(now, Event::Down);
    append(&mut sender, now, 4);
    assert_eq!(sent(&sender.handle(now, Event::Up)), [1, 3, 4]);
}

#[test]
fn message_for_a_silent_peer_is_spooled_and_then_acknowledged() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender = Sender::new(limits, 1);
    sender.handle(now, Event::Up);
    append(&mut sender, now, 1);
    sender.flush(now);
    assert_eq!(sender.handle(now + limits.spool_delay / 2, Event::Tick), []);
    let late = now + limits.spool_delay;
    let spool = sender.handle(late, Event::Tick);
    assert!(matches!(&spool[..], [Command::Spool(items)] if items.len() == 1));
    assert_eq!(sender.handle(late, Event::Tick), [], "the spool write is requested only once");
    assert_eq!(sender.handle(late, Event::Spooled(1)), [Command::Done(1, Outcome::Held)]);
    assert_eq!(sender.stats().spooled, 1);
    assert_eq!(
        sender.handle(late, Event::Answers(vec![(1..2, Outcome::Held)])),
        [Command::Forget(1)]
    );
    assert_eq!(sender.stats(), Stats::default());
}

#[test]
fn spool_is_emptied_even_if_its_oldest_message_is_answered_last() {
    let now = Instant::now();
    let mut sender: Sender<u8> = Sender::new(Limits::default(), 1);
    let held = |sequence| Item { sequence, acknowledged: true, ..item(0) };
    restore(&mut sender, now, vec![held(1), held(2), held(3)]);
    sender.handle(now, Event::Up);
    let mut answer = |range| sender.handle(now, Event::Answers(vec![(range, Outcome::Held)]));
    assert_eq!(answer(2..4), [Command::Forget(0)]);
    assert_eq!(answer(1..2), [Command::Forget(3)]);
}

// Covers the guarantee of message order over a link (docs/guarantees.md).
#[test]
fn spooled_message_from_a_link_stays_unacknowledged_while_the_peer_is_slow_but_up() {
    let now = Instant::now();
    let limits = Limits::default();
    let spooled = |sender: &mut Sender<u8>, byte| {
        let event = Event::Append {
            item: item(byte),
            token: Some(byte),
            elsewhere: false,
            from_link: true,
        };
        sender.handle(now, event);
        sender.flush(now);
        let late = now + limits.spool_delay;
        assert!(matches!(&sender.handle(late, Event::Tick)[..], [Command::Spool(_)]));
        assert_eq!(sender.handle(late, Event::Spooled(byte.into())), [], "the peer may yet answer");
        late
    };
    let mut sender = Sender::new(limits, 1);
    sender.handle(now, Event::Up);
    let late = spooled(&mut sender, 1);
    let answered = sender.handle(late, Event::Answers(vec![(1..2, Outcome::Held)]));
    assert_eq!(answered, [Command::Done(1, Outcome::Held), Command::Forget(1)]);
    let late = spooled(&mut sender, 2);
    sender.handle(late, Event::Down);
    assert_eq!(sender.handle(late, Event::Tick), [Command::Done(2, Outcome::Held)]);
    sender.handle(late, Event::Up);
    spooled(&mut sender, 3);
    let answered = sender.handle(now + limits.link_ack_delay, Event::Tick);
    assert_eq!(answered, [Command::Done(3, Outcome::Held)]);
}

#[test]
fn node_that_is_cut_off_leaves_messages_from_a_link_unacknowledged_until_its_lease_has_ended() {
    let (now, limits) = (Instant::now(), Limits::default());
    let mut sender = Sender::new(limits, 1);
    sender.handle(now, Event::Up);
    sender.handle(now, Event::Down);
    sender.set_cut_off(true);
    let late = now + limits.spool_delay;
    for (byte, from_link) in [(1, true), (2, false)] {
        let (item, token) = (item(byte), Some(byte));
        sender.handle(late, Event::Append { item, token, elsewhere: false, from_link });
    }
    assert!(matches!(&sender.flush(late)[..], [Command::Spool(_)]));
    assert_eq!(sender.handle(late, Event::Spooled(2)), [Command::Done(2, Outcome::Held)]);
    let answered = sender.handle(now + limits.link_ack_delay, Event::Tick);
    assert_eq!(answered, [Command::Done(1, Outcome::Held)]);
}

#[test]
fn messages_for_an_unreachable_peer_are_spooled_immediately() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender = Sender::new(limits, 1);
    sender.handle(now, Event::Up);
    sender.handle(now, Event::Down);
    append(&mut sender, now, 1);
    assert_eq!(sender.flush(now), [], "the peer may reconnect soon");
    append(&mut sender, now, 2);
    let commands = sender.flush(now + limits.spool_delay);
    assert!(matches!(&commands[..], [Command::Spool(items)] if items.len() == 2), "{commands:?}");
    sender.handle(now, Event::Spooled(2));
    // Once the spool is non-empty, new messages are spooled without delay.
    append(&mut sender, now, 3);
    let commands = sender.flush(now);
    assert!(matches!(&commands[..], [Command::Spool(items)] if items[0].sequence == 3));
}

#[test]
fn full_outbound_queue_with_refuse_policy_refuses_messages_as_quota_exceeded() {
    let now = Instant::now();
    let limits = Limits { items_max: 1, overflow: Overflow::Refuse, ..Limits::default() };
    let mut sender = Sender::new(limits, 1);
    assert_eq!(append(&mut sender, now, 1), []);
    assert_eq!(append(&mut sender, now, 2), [Command::Done(2, Outcome::Refused(0x97.into()))]);
}

#[test]
fn qos_0_is_kept_while_connecting_and_dropped_if_the_peer_stays_down() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender: Sender<u8> = Sender::new(limits, 1);
    sender.handle(
        now,
        Event::Append { item: item(1), token: None, elsewhere: false, from_link: false },
    );
    assert_eq!(sent(&sender.handle(now, Event::Up)), [1]);
    sender.handle(now, Event::Down);
    sender.handle(now + limits.spool_delay, Event::Tick);
    assert_eq!(sender.stats().dropped_unreachable, 1);
    assert_eq!(sender.stats().waiting, 0);
}

#[test]
fn failed_spool_write_refuses_its_messages_as_busy() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender = Sender::new(limits, 1);
    append(&mut sender, now, 1);
    sender.handle(now + limits.spool_delay, Event::Tick);
    assert_eq!(
        sender.handle(now + limits.spool_delay, Event::SpoolFailed(1)),
        [Command::Done(1, Outcome::Refused(BUSY))]
    );
}

// Covers the guarantee for a peer whose disk is full (docs/guarantees.md).
#[test]
fn messages_refused_by_a_busy_peer_are_spooled_and_resent_in_order() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender = Sender::new(limits, 1);
    sender.handle(now, Event::Up);
    for byte in 1..=3 {
        append(&mut sender, now, byte);
    }
    sender.flush(now);
    let answers = vec![(1..2, Outcome::Held), (2..3, Outcome::Refused(BUSY))];
    let commands = sender.handle(now, Event::Answers(answers));
    let [Command::Done(1, Outcome::Held), Command::Spool(items)] = &commands[..] else {
        panic!("{commands:?}")
    };
    assert_eq!(items.iter().map(|item| item.sequence).collect::<Vec<_>>(), [2, 3]);
    let held = sender.handle(now, Event::Spooled(3));
    assert_eq!(held, [Command::Done(2, Outcome::Held), Command::Done(3, Outcome::Held)]);
    append(&mut sender, now, 4);
    assert_eq!(sent(&sender.flush(now)), [], "message 4 must not overtake message 2");
    assert_eq!(sent(&sender.handle(now + limits.pause, Event::Tick)), [2, 3, 4]);
}

#[test]
fn shared_group_message_for_a_busy_peer_is_returned_for_rerouting() {
    let now = Instant::now();
    let mut sender = Sender::new(Limits::default(), 1);
    sender.handle(now, Event::Up);
    let (item, token) = (for_group(1), Some(1_u8));
    sender.handle(now, Event::Append { item, token, elsewhere: true, from_link: false });
    sender.flush(now);
    let busy = Event::Answers(vec![(1..2, Outcome::Refused(BUSY))]);
    assert_eq!(sender.handle(now, busy), [Command::Done(1, Outcome::Refused(BUSY))]);
}

#[test]
fn failed_spool_write_does_not_refuse_messages_that_the_peer_may_still_acknowledge() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender = Sender::new(limits, 1);
    sender.handle(now, Event::Up);
    append(&mut sender, now, 1);
    sender.flush(now);
    let late = now + limits.spool_delay;
    assert!(matches!(&sender.handle(late, Event::Tick)[..], [Command::Spool(_)]));
    assert_eq!(sender.handle(late, Event::SpoolFailed(1)), []);
    sender.handle(late, Event::Down);
    assert!(matches!(
        &sender.handle(late + limits.spool_delay, Event::Tick)[..],
        [Command::Spool(_)]
    ));
    let refused = [Command::Done(1, Outcome::Refused(BUSY))];
    assert_eq!(sender.handle(late, Event::SpoolFailed(1)), refused);
}

fn for_group(byte: u8) -> Item {
    Item { plain: false, groups: vec![("g".into(), "t".into())], ..item(byte) }
}

// Covers the guarantee for shared groups (docs/guarantees.md).
#[test]
fn unsent_shared_group_message_for_an_unreachable_peer_is_not_spooled() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender = Sender::new(limits, 1);
    let give = |sender: &mut Sender<u8>, byte| {
        let event = Event::Append {
            item: for_group(byte),
            token: Some(byte),
            elsewhere: true,
            from_link: false,
        };
        assert_eq!(sender.handle(now, event), []);
    };
    sender.handle(now, Event::Up);
    give(&mut sender, 1);
    assert_eq!(sent(&sender.flush(now)), [1]);
    sender.handle(now, Event::Down);
    give(&mut sender, 2);
    append(&mut sender, now, 3);
    assert_eq!(sender.flush(now), [], "the peer may reconnect soon");
    let commands = sender.handle(now + limits.spool_delay, Event::Tick);
    let [Command::Done(2, Outcome::Refused(UNREACHABLE)), Command::Spool(items)] = &commands[..]
    else {
        panic!("{commands:?}")
    };
    let kept: Vec<u8> = items.iter().map(|item| item.message[0]).collect();
    assert_eq!(kept, [1, 3], "the peer may have taken the first one");
    sender.handle(now, Event::Spooled(3));
    give(&mut sender, 4);
    assert_eq!(sender.flush(now), [Command::Done(4, Outcome::Refused(UNREACHABLE))]);
    assert_eq!((sender.stats().waiting, sender.stats().spooled), (2, 2));
    assert_eq!(sent(&sender.handle(now, Event::Up)), [1, 3]);
}

#[test]
fn spooled_message_for_a_departed_group_member_is_kept_until_reassigned() {
    let now = Instant::now();
    let mut sender: Sender<u8> = Sender::new(Limits::default(), 1);
    let held = Item { sequence: 7, acknowledged: true, ..for_group(7) };
    let plain = Item { sequence: 8, acknowledged: true, ..item(8) };
    restore(&mut sender, now, vec![held.clone(), plain]);
    assert_eq!(sent(&sender.handle(now, Event::Up)), [7, 8]);
    let nobody =
        |sequence: u64| Event::Answers(vec![(sequence..sequence + 1, Outcome::NoSubscribers)]);
    assert_eq!(sender.handle(now, nobody(7)), [Command::ChooseAgain(vec![held])]);
    assert_eq!(sender.handle(now, nobody(7)), [], "reassigned only once");
    assert_eq!(sender.handle(now, nobody(8)), [Command::Forget(6)]);
    sender.handle(now, Event::Down);
    assert_eq!(sent(&sender.handle(now, Event::Up)), [], "no longer sent to this peer");
    assert_eq!(sender.handle(now, Event::Chosen(vec![7])), [Command::Forget(8)]);
    assert_eq!((sender.stats().waiting, sender.stats().spooled), (0, 0));
}

#[test]
fn messages_restored_from_the_spool_are_sent_first() {
    let now = Instant::now();
    let mut sender: Sender<u8> = Sender::new(Limits::default(), 1);
    restore(&mut sender, now, vec![Item { sequence: 7, acknowledged: true, ..item(7) }]);
    append(&mut sender, now, 8);
    assert_eq!(sent(&sender.handle(now, Event::Up)), [7, 8]);
}

#[test]
fn sequence_numbers_are_not_reused_after_a_crash() {
    let now = Instant::now();
    let mut sender = Sender::new(Limits::default(), first_sequence(1));
    let mut receiver = Receiver::default();
    sender.handle(now, Event::Up);
    append(&mut sender, now, 1);
    append(&mut sender, now, 2);
    let mut wire = |commands: Vec<Command<u8>>| {
        let frames = commands.into_iter().filter_map(|command| match command {
            Command::Send(items) => Some(receiver.items(&mut Pass::default(), 9, items).deliver),
            _ => None,
        });
        frames.flatten().map(|item| item.message[0]).collect::<Vec<_>>()
    };
    assert_eq!(wire(sender.flush(now)), [1, 2]);
    // The node crashes when only the first message has been spooled.
    let spooled = Item { sequence: first_sequence(1), ..item(1) };
    let mut sender = Sender::new(Limits::default(), first_sequence(2));
    restore(&mut sender, now, vec![spooled]);
    append(&mut sender, now, 3);
    assert_eq!(wire(sender.handle(now, Event::Up)), [3]);
}

#[test]
fn resent_message_gets_its_earlier_outcome_and_is_not_delivered_again() {
    let mut receiver = Receiver::default();
    let first = receiver.items(&mut Pass::default(), 9, vec![Item { sequence: 5, ..item(5) }]);
    assert_eq!(first.deliver.len(), 1);
    let again = receiver.items(&mut Pass::default(), 9, vec![Item { sequence: 5, ..item(5) }]);
    assert_eq!(again, Received::default(), "the first delivery is still in progress");
    assert!(receiver.done(9, (5..6, Outcome::NoSubscribers)));
    let third = receiver.items(&mut Pass::default(), 9, vec![Item { sequence: 5, ..item(5) }]);
    assert_eq!(third.answers, [(5..6, Outcome::NoSubscribers)]);
}

#[test]
fn message_refused_as_busy_is_redelivered_and_marked_as_a_retry() {
    let mut receiver = Receiver::default();
    let frame = || vec![Item { sequence: 5, ..item(5) }, Item { sequence: 6, ..item(6) }];
    receiver.items(&mut Pass::default(), 9, frame());
    receiver.done(9, (5..6, Outcome::Refused(BUSY)));
    receiver.done(9, (6..7, Outcome::Held));
    let again = receiver.items(&mut Pass::default(), 9, frame());
    assert_eq!(again.deliver, frame()[..1]);
    assert_eq!((again.again, again.answers), (vec![5], vec![(6..7, Outcome::Held)]));
    assert_eq!(
        receiver.items(&mut Pass::default(), 9, frame()[..1].to_vec()),
        Received::default(),
        "in progress"
    );
}

#[test]
fn message_queued_for_a_whole_tick_no_longer_keeps_its_shared_byte_buffer_alive() {
    let (mut sender, now) = (Sender::<u8>::new(Limits::default(), 1), Instant::now());
    let batch = bytes::Bytes::from(vec![7; 1_000]);
    let rest =
        Some(Box::new(spanmq_session::codec::BurstRest { count: 1, bytes: batch.slice(1..4) }));
    let item = Item { message: batch.slice(..1), rest, ..item(0) };
    sender.handle(now, Event::Append { item, token: Some(0), elsewhere: false, from_link: false });
    sender.handle(now, Event::Tick);
    assert!(!batch.is_unique());
    sender.handle(now, Event::Tick);
    assert!(batch.is_unique());
    assert_eq!((sender.stats().waiting, sender.stats().waiting_bytes), (2, 5));
}
