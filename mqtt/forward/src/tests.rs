mod broken_wire;
mod bursts;
mod frames;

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

pub(crate) fn sent(commands: &[Command<u8>]) -> Vec<u8> {
    let frames = commands.iter().filter_map(|c| match c {
        Command::Send(items) => Some(items),
        _ => None,
    });
    frames.flatten().map(|i| i.message[0]).collect()
}

#[test]
fn after_a_broken_wire_everything_unanswered_is_sent_again_in_order() {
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
fn a_silent_peer_s_part_goes_to_the_spool_and_then_counts_as_held() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender = Sender::new(limits, 1);
    sender.handle(now, Event::Up);
    append(&mut sender, now, 1);
    sender.flush(now);
    assert_eq!(sender.handle(now + limits.patience / 2, Event::Tick), []);
    let late = now + limits.patience;
    let spool = sender.handle(late, Event::Tick);
    assert!(matches!(&spool[..], [Command::Spool(items)] if items.len() == 1));
    assert_eq!(sender.handle(late, Event::Tick), [], "asked once only");
    assert_eq!(sender.handle(late, Event::Spooled(1)), [Command::Done(1, Outcome::Held)]);
    assert_eq!(sender.stats().spooled, 1);
    assert_eq!(
        sender.handle(late, Event::Answers(vec![(1..2, Outcome::Held)])),
        [Command::Forget(1)]
    );
    assert_eq!(sender.stats(), Stats::default());
}

// The order over a link (docs/guarantees.md)
#[test]
fn a_sender_that_has_time_waits_for_a_peer_that_is_only_slow() {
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
        let late = now + limits.patience;
        assert!(matches!(&sender.handle(late, Event::Tick)[..], [Command::Spool(_)]));
        assert_eq!(sender.handle(late, Event::Spooled(byte.into())), [], "it may still answer");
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
    let answered = sender.handle(now + limits.patience_of_links, Event::Tick);
    assert_eq!(answered, [Command::Done(3, Outcome::Held)]);
}

#[test]
fn what_comes_for_a_peer_that_is_away_goes_to_the_spool_without_waiting() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender = Sender::new(limits, 1);
    sender.handle(now, Event::Up);
    sender.handle(now, Event::Down);
    append(&mut sender, now, 1);
    assert_eq!(sender.flush(now), [], "it may come back at once");
    append(&mut sender, now, 2);
    let commands = sender.flush(now + limits.patience);
    assert!(matches!(&commands[..], [Command::Spool(items)] if items.len() == 2), "{commands:?}");
    sender.handle(now, Event::Spooled(2));
    // Restored or spooled: from now on the spool is in front.
    append(&mut sender, now, 3);
    let commands = sender.flush(now);
    assert!(matches!(&commands[..], [Command::Spool(items)] if items[0].sequence == 3));
}

#[test]
fn a_full_queue_refuses_with_quota_exceeded_if_it_is_to() {
    let now = Instant::now();
    let limits = Limits { items_max: 1, overflow: Overflow::Refuse, ..Limits::default() };
    let mut sender = Sender::new(limits, 1);
    assert_eq!(append(&mut sender, now, 1), []);
    assert_eq!(append(&mut sender, now, 2), [Command::Done(2, Outcome::Refused(0x97))]);
}

#[test]
fn qos_0_waits_for_a_wire_that_opens_and_is_dropped_when_the_peer_stays_away() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender: Sender<u8> = Sender::new(limits, 1);
    sender.handle(
        now,
        Event::Append { item: item(1), token: None, elsewhere: false, from_link: false },
    );
    assert_eq!(sent(&sender.handle(now, Event::Up)), [1]);
    sender.handle(now, Event::Down);
    sender.handle(now + limits.patience, Event::Tick);
    assert_eq!(sender.stats().dropped_unreachable, 1);
    assert_eq!(sender.stats().waiting, 0);
}

#[test]
fn a_spool_that_cannot_be_written_refuses_what_it_was_to_hold() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender = Sender::new(limits, 1);
    append(&mut sender, now, 1);
    sender.handle(now + limits.patience, Event::Tick);
    assert_eq!(
        sender.handle(now + limits.patience, Event::SpoolFailed(1)),
        [Command::Done(1, Outcome::Refused(BUSY))]
    );
}

// A peer whose disk is full (docs/guarantees.md)
#[test]
fn what_a_busy_peer_cannot_take_is_spooled_and_offered_again_in_order() {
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
    assert_eq!(sent(&sender.flush(now)), [], "it would come before the second");
    assert_eq!(sent(&sender.handle(now + limits.pause, Event::Tick)), [2, 3, 4]);
}

#[test]
fn another_member_takes_what_a_busy_peer_cannot() {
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
fn a_spool_that_cannot_be_written_leaves_to_the_peer_what_it_may_have() {
    let now = Instant::now();
    let limits = Limits::default();
    let mut sender = Sender::new(limits, 1);
    sender.handle(now, Event::Up);
    append(&mut sender, now, 1);
    sender.flush(now);
    let late = now + limits.patience;
    assert!(matches!(&sender.handle(late, Event::Tick)[..], [Command::Spool(_)]));
    assert_eq!(sender.handle(late, Event::SpoolFailed(1)), []);
    sender.handle(late, Event::Down);
    assert!(matches!(&sender.handle(late + limits.patience, Event::Tick)[..], [Command::Spool(_)]));
    let refused = [Command::Done(1, Outcome::Refused(BUSY))];
    assert_eq!(sender.handle(late, Event::SpoolFailed(1)), refused);
}

fn for_group(byte: u8) -> Item {
    Item { plain: false, groups: vec![("g".into(), "t".into())], ..item(byte) }
}

// docs/guarantees.md, shared groups
#[test]
fn what_another_node_can_take_does_not_wait_for_a_peer_that_is_away() {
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
    assert_eq!(sender.flush(now), [], "it may come back at once");
    let commands = sender.handle(now + limits.patience, Event::Tick);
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
fn what_was_held_for_a_member_that_has_gone_stays_until_another_one_has_it() {
    let now = Instant::now();
    let mut sender: Sender<u8> = Sender::new(Limits::default(), 1);
    let held = Item { sequence: 7, acknowledged: true, ..for_group(7) };
    let plain = Item { sequence: 8, acknowledged: true, ..item(8) };
    sender.restore(now, vec![held.clone(), plain]);
    assert_eq!(sent(&sender.handle(now, Event::Up)), [7, 8]);
    let nobody =
        |sequence: u64| Event::Answers(vec![(sequence..sequence + 1, Outcome::NoSubscribers)]);
    assert_eq!(sender.handle(now, nobody(7)), [Command::ChooseAgain(vec![held])]);
    assert_eq!(sender.handle(now, nobody(7)), [], "once only");
    assert_eq!(sender.handle(now, nobody(8)), [Command::Forget(6)]);
    sender.handle(now, Event::Down);
    assert_eq!(sent(&sender.handle(now, Event::Up)), [], "not for this peer any more");
    assert_eq!(sender.handle(now, Event::Chosen(vec![7])), [Command::Forget(7)]);
    assert_eq!((sender.stats().waiting, sender.stats().spooled), (0, 0));
}

#[test]
fn what_the_spool_held_at_a_start_is_sent_first() {
    let now = Instant::now();
    let mut sender: Sender<u8> = Sender::new(Limits::default(), 1);
    sender.restore(now, vec![Item { sequence: 7, acknowledged: true, ..item(7) }]);
    append(&mut sender, now, 8);
    assert_eq!(sent(&sender.handle(now, Event::Up)), [7, 8]);
}

#[test]
fn after_a_crash_no_number_comes_again_with_another_message() {
    let now = Instant::now();
    let mut sender = Sender::new(Limits::default(), first_sequence(1));
    let mut receiver = Receiver::default();
    sender.handle(now, Event::Up);
    append(&mut sender, now, 1);
    append(&mut sender, now, 2);
    let mut wire = |commands: Vec<Command<u8>>| {
        let frames = commands.into_iter().filter_map(|command| match command {
            Command::Send(items) => Some(receiver.items(9, items).deliver),
            _ => None,
        });
        frames.flatten().map(|item| item.message[0]).collect::<Vec<_>>()
    };
    assert_eq!(wire(sender.flush(now)), [1, 2]);
    // The spool has the first one only when the node dies.
    let spooled = Item { sequence: first_sequence(1), ..item(1) };
    let mut sender = Sender::new(Limits::default(), first_sequence(2));
    sender.restore(now, vec![spooled]);
    append(&mut sender, now, 3);
    assert_eq!(wire(sender.handle(now, Event::Up)), [3]);
}

#[test]
fn a_repeat_is_not_delivered_again_but_answered() {
    let mut receiver = Receiver::default();
    let first = receiver.items(9, vec![Item { sequence: 5, ..item(5) }]);
    assert_eq!(first.deliver.len(), 1);
    let again = receiver.items(9, vec![Item { sequence: 5, ..item(5) }]);
    assert_eq!(again, Received::default(), "its answer is still to come");
    assert!(receiver.done(9, (5..6, Outcome::NoSubscribers)));
    let third = receiver.items(9, vec![Item { sequence: 5, ..item(5) }]);
    assert_eq!(third.answers, [(5..6, Outcome::NoSubscribers)]);
}

#[test]
fn what_could_not_be_held_is_delivered_again_and_marked() {
    let mut receiver = Receiver::default();
    let frame = || vec![Item { sequence: 5, ..item(5) }, Item { sequence: 6, ..item(6) }];
    receiver.items(9, frame());
    receiver.done(9, (5..6, Outcome::Refused(BUSY)));
    receiver.done(9, (6..7, Outcome::Held));
    let again = receiver.items(9, frame());
    assert_eq!(again.deliver, frame()[..1]);
    assert_eq!((again.again, again.answers), (vec![5], vec![(6..7, Outcome::Held)]));
    assert_eq!(receiver.items(9, frame()[..1].to_vec()), Received::default(), "under way");
}

#[test]
fn an_item_that_stays_lets_go_of_the_memory_of_its_batch() {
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
