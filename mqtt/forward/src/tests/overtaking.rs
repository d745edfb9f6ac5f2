//! Messages that are in flight behind one that a session has refused.

use std::collections::{HashSet, VecDeque};
use std::ops::Range;

use proptest::prelude::*;
use spanmq_queue::NO_SPACE;

use super::*;

fn frame(sequences: Range<u64>) -> Vec<Item> {
    sequences.map(|sequence| Item { sequence, acknowledged: true, ..item(0) }).collect()
}

fn deferred(sequences: Range<u64>) -> Received {
    Received { answers: vec![(sequences, Outcome::Refused(BUSY))], ..Received::default() }
}

/// A receiver whose second pass has skipped message 1, which is still in progress.
fn with_a_skipped_message() -> (Receiver, Pass) {
    let (mut receiver, mut pass) = (Receiver::default(), Pass::default());
    assert_eq!(receiver.items(&mut pass, 9, frame(1..2)).deliver, frame(1..2));
    assert_eq!(receiver.items(&mut pass, 9, frame(1..2)), Received::default());
    (receiver, pass)
}

#[test]
fn pass_begins_with_a_resend_or_another_stream() {
    let (mut receiver, mut pass) = (Receiver::default(), Pass::default());
    let numbers = [(9, 1..3), (9, 5..6), (9, 0..0), (9, 5..7), (8, 7..8)].map(|(stream, items)| {
        receiver.items(&mut pass, stream, frame(items));
        pass.number()
    });
    assert_eq!(numbers, [1, 1, 1, 2, 3]);
}

#[test]
fn lane_waits_for_a_skipped_message_whose_refusal_is_reported_late() {
    for code in [BUSY, NO_SPACE] {
        let (mut receiver, mut pass) = with_a_skipped_message();
        assert_eq!(receiver.items(&mut pass, 9, frame(2..3)), deferred(2..3));
        receiver.done(9, (1..2, Outcome::Refused(code)));
        assert_eq!(receiver.items(&mut pass, 9, frame(3..4)), deferred(3..4));
        let resent = receiver.items(&mut pass, 9, frame(1..4));
        assert_eq!((resent.deliver, resent.again), (frame(1..4), vec![1]));
    }
}

#[test]
fn skipped_message_defers_nothing_once_it_is_accepted() {
    let (mut receiver, mut pass) = with_a_skipped_message();
    receiver.done(9, (1..2, Outcome::Held));
    assert_eq!(receiver.items(&mut pass, 9, frame(2..3)).deliver, frame(2..3));
}

#[test]
fn deferred_message_is_not_overtaken_when_the_skipped_one_is_accepted() {
    let (mut receiver, mut pass) = with_a_skipped_message();
    assert_eq!(receiver.items(&mut pass, 9, frame(2..3)), deferred(2..3));
    receiver.done(9, (1..2, Outcome::Held));
    assert_eq!(receiver.items(&mut pass, 9, frame(3..4)), deferred(3..4));
}

#[test]
fn skipped_message_defers_neither_other_publishers_nor_qos_0() {
    let ((mut receiver, mut pass), first) = (with_a_skipped_message(), frame(1..2).remove(0));
    let items = vec![
        Item { sequence: 2, lane: first.lane + 1, ..first.clone() },
        Item { sequence: 3, acknowledged: false, ..first },
    ];
    assert_eq!(receiver.items(&mut pass, 9, items.clone()).deliver, items);
}

#[test]
fn closed_pass_is_deferred_and_the_next_need_not_repeat_the_refused_message() {
    let (mut receiver, mut pass) = (Receiver::default(), Pass::default());
    receiver.items(&mut pass, 9, frame(1..2));
    receiver.done(9, (1..2, Outcome::Refused(NO_SPACE)));
    pass.close();
    let items = vec![frame(2..3).remove(0), Item { sequence: 3, ..item(0) }];
    assert_eq!(receiver.items(&mut pass, 9, items.clone()), deferred(2..4));
    let resent = receiver.items(&mut pass, 9, items.clone());
    assert_eq!((resent.deliver, resent.again), (items, vec![]));
}

#[test]
fn suspension_defers_new_passes_and_the_rest_of_one_that_it_has_met() {
    let (mut receiver, mut pass) = (Receiver::default(), Pass::default());
    receiver.items(&mut pass, 9, frame(1..2));
    receiver.done(9, (1..2, Outcome::Refused(BUSY)));
    pass.is_suspended = true;
    assert_eq!(receiver.items(&mut pass, 9, frame(1..2)), deferred(1..2));
    pass.is_suspended = false;
    assert_eq!(receiver.items(&mut pass, 9, frame(2..3)), deferred(2..3));
    let resent = receiver.items(&mut pass, 9, frame(1..3));
    assert_eq!((resent.deliver, resent.again), (frame(1..3), vec![1]));
}

/// A sender whose message 1 was refused for lack of space, and whose message 2 then as busy.
fn busy_after_no_space(now: Instant) -> Sender<u8> {
    let mut sender = Sender::new(Limits::default(), 1);
    sender.handle(now, Event::Up);
    (1..=2).for_each(|byte| drop(append(&mut sender, now, byte)));
    sender.flush(now);
    let answers = vec![(1..2, Outcome::Refused(NO_SPACE)), (2..3, Outcome::Refused(BUSY))];
    let commands = sender.handle(now, Event::Answers(answers));
    assert_eq!(commands, [Command::Done(1, Outcome::Refused(NO_SPACE))]);
    sender
}

#[test]
fn busy_after_a_final_refusal_for_space_pauses_briefly_and_only_once() {
    let (now, pause) = (Instant::now(), Limits::default().pause);
    let mut sender = busy_after_no_space(now);
    assert_eq!(sender.flush(now), [], "nothing is spooled");
    let soon = now + pause / 5;
    assert_eq!(sent(&sender.handle(soon, Event::Tick)), [2]);
    sender.handle(soon, Event::Answers(vec![(2..3, Outcome::Refused(BUSY))]));
    assert_eq!(sent(&sender.handle(soon + pause / 5, Event::Tick)), []);
    assert_eq!(sent(&sender.handle(soon + pause, Event::Tick)), [2]);
}

#[derive(Debug, Clone)]
enum Step {
    Publish(u64),
    /// The receiver reads a frame.
    Read,
    /// The session handles a message, and would refuse it with this outcome.
    Store(Option<Outcome>),
    /// The outcome at this position is reported.
    Report(usize),
    Wait,
    Reconnect,
}

fn step() -> impl Strategy<Value = Step> {
    let refusal = prop::sample::select(vec![Outcome::Refused(BUSY), Outcome::Refused(NO_SPACE)]);
    prop_oneof![
        4 => (0..2_u64).prop_map(Step::Publish),
        5 => Just(Step::Read),
        5 => prop::option::weighted(0.3, refusal).prop_map(Step::Store),
        4 => (0..3_usize).prop_map(Step::Report),
        2 => Just(Step::Wait),
        1 => Just(Step::Reconnect),
    ]
}

/// A sender, a receiver and one session, with delays between all of them.
struct World {
    now: Instant,
    sender: Sender<u8>,
    receiver: Receiver,
    pass: Pass,
    wire: VecDeque<Vec<Item>>,
    /// The messages on their way to the session, with their passes.
    mailbox: VecDeque<(u64, Item)>,
    refused_passes: HashSet<u64>,
    outcomes: VecDeque<RangeOutcome>,
    stored: Vec<Item>,
    acknowledged: usize,
}

impl World {
    fn perform(&mut self, commands: Vec<Command<u8>>) {
        for command in commands {
            match command {
                Command::Send(items) => self.wire.push_back(items),
                Command::Spool(items) => self.event(Event::Spooled(items.last().unwrap().sequence)),
                Command::Done(_, Outcome::Held) => self.acknowledged += 1,
                _ => {}
            }
        }
    }

    fn event(&mut self, event: Event<u8>) {
        let commands = self.sender.handle(self.now, event);
        self.perform(commands);
    }

    fn step(&mut self, step: &Step) -> Option<()> {
        match *step {
            Step::Publish(lane) => {
                let (item, token) = (Item { lane, ..item(0) }, Some(0));
                self.event(Event::Append { item, token, elsewhere: false, from_link: false });
                let commands = self.sender.flush(self.now);
                self.perform(commands);
            }
            Step::Read => {
                let received = self.receiver.items(&mut self.pass, 9, self.wire.pop_front()?);
                let pass = self.pass.number();
                self.mailbox.extend(received.deliver.into_iter().map(|item| (pass, item)));
                self.event(Event::Answers(received.answers));
            }
            Step::Store(refusal) => {
                let (pass, item) = self.mailbox.pop_front()?;
                let busy = self.refused_passes.contains(&pass).then_some(Outcome::Refused(BUSY));
                let refusal = refusal.or(busy);
                self.refused_passes.extend(refusal.map(|_| pass));
                self.outcomes.push_back((item.sequences(), refusal.unwrap_or(Outcome::Held)));
                self.stored.extend(refusal.is_none().then_some(item));
            }
            Step::Report(position) => {
                let outcome = self.outcomes.remove(position)?;
                self.receiver.done(9, outcome.clone());
                self.event(Event::Answers(vec![outcome]));
            }
            Step::Wait => {
                self.now += Duration::from_millis(300);
                self.event(Event::Tick);
            }
            Step::Reconnect => {
                self.event(Event::Down);
                self.event(Event::Up);
            }
        }
        Some(())
    }
}

proptest! {
    #[test]
    fn no_message_overtakes_a_refused_one_and_the_queue_drains(
        steps in prop::collection::vec(step(), 1..300),
    ) {
        let mut world = World {
            now: Instant::now(),
            sender: Sender::new(Limits::default(), 1),
            receiver: Receiver::default(),
            pass: Pass::default(),
            wire: VecDeque::new(),
            mailbox: VecDeque::new(),
            refused_passes: HashSet::new(),
            outcomes: VecDeque::new(),
            stored: Vec::new(),
            acknowledged: 0,
        };
        world.event(Event::Up);
        for step in &steps {
            world.step(step);
        }
        for _ in 0..10 {
            for step in [Step::Read, Step::Store(None), Step::Report(0)] {
                while world.step(&step).is_some() {}
            }
            world.step(&Step::Wait);
        }
        prop_assert_eq!(world.sender.stats().waiting, 0);
        prop_assert!(world.stored.len() >= world.acknowledged);
        for lane in 0..2 {
            let stored = world.stored.iter().filter(|it| it.lane == lane);
            let sequences = Vec::from_iter(stored.map(|it| it.sequence));
            prop_assert!(sequences.is_sorted_by(|a, b| a < b), "{:?}", sequences);
        }
    }
}
