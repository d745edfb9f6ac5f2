//! Property tests of a sender and a receiver under random schedules of failures.

use proptest::prelude::*;

use super::*;

/// One step of a random schedule. The connection can break at any time and lose the frames in
/// transit, and the receiver can answer late or refuse as busy.
#[derive(Debug, Clone)]
enum Step {
    Append,
    Break,
    Deliver,
    Answer,
    Busy,
    Wait,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => Just(Step::Append),
        1 => Just(Step::Break),
        3 => Just(Step::Deliver),
        3 => Just(Step::Answer),
        1 => Just(Step::Busy),
        1 => Just(Step::Wait),
    ]
}

struct World {
    now: Instant,
    sender: Sender<u64>,
    receiver: Receiver,
    pass: Pass,
    to_peer: Vec<Vec<Item>>,
    to_sender: Vec<RangeOutcome>,
    undone: Vec<u64>,
    delivered: Vec<u64>,
    refused: std::collections::HashSet<u64>,
    answered: Vec<u64>,
    appended: u64,
}

impl World {
    fn perform(&mut self, commands: Vec<Command<u64>>) {
        for command in commands {
            match command {
                Command::Send(items) => self.to_peer.push(items),
                Command::Spool(items) => {
                    let upto = items.last().map_or(0, |i| i.sequence);
                    let more = self.sender.handle(self.now, Event::Spooled(upto));
                    self.perform(more);
                }
                Command::Forget(_) => {}
                Command::Done(token, _) => self.answered.push(token),
                Command::Load(sequences) => panic!("unexpected load of {sequences:?}"),
                Command::ChooseAgain(items) | Command::ChooseEvictions(items, _) => {
                    panic!("unexpected eviction or reassignment of {items:?}")
                }
            }
        }
    }

    fn event(&mut self, event: Event<u64>) {
        let commands = self.sender.handle(self.now, event);
        self.perform(commands);
    }

    fn answer(&mut self, outcome: Outcome) {
        for sequence in std::mem::take(&mut self.undone) {
            self.receiver.done(1, (sequence..sequence + 1, outcome));
            self.to_sender.push((sequence..sequence + 1, outcome));
        }
        let answers = std::mem::take(&mut self.to_sender);
        self.event(Event::Answers(answers));
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Append => {
                let message = Bytes::copy_from_slice(&self.appended.to_be_bytes());
                let item = Item { message, ..item(0) };
                self.event(Event::Append {
                    item,
                    token: Some(self.appended),
                    elsewhere: false,
                    from_link: false,
                });
                self.appended += 1;
                let commands = self.sender.flush(self.now);
                self.perform(commands);
            }
            Step::Break => {
                self.to_peer.clear();
                self.to_sender.clear();
                self.event(Event::Down);
                self.event(Event::Up);
            }
            Step::Deliver => {
                if self.to_peer.is_empty() {
                    return;
                }
                let items = self.to_peer.remove(0);
                let received = self.receiver.items(&mut self.pass, 1, items);
                for item in received.deliver {
                    self.undone.push(item.sequence);
                    let number = u64::from_be_bytes(item.message[..].try_into().unwrap());
                    let is_new = !self.delivered.contains(&number);
                    assert!(is_new || self.refused.remove(&number), "{number} is duplicated");
                    self.delivered.extend(is_new.then_some(number));
                }
                self.to_sender.extend(received.answers);
            }
            Step::Answer => self.answer(Outcome::Held),
            // The peer refuses as busy, although its sessions already have the message in memory.
            Step::Busy => {
                // Record the refused messages by message number, which is sequence number - 1.
                self.refused.extend(self.undone.iter().map(|sequence| sequence - 1));
                self.answer(Outcome::Refused(BUSY));
            }
            Step::Wait => {
                self.now += Duration::from_secs(1);
                self.event(Event::Tick);
            }
        }
    }
}

proptest! {
    /// No message is lost or reordered, only refused messages are duplicated, and every publisher
    /// is answered exactly once.
    #[test]
    fn messages_to_a_peer_arrive_in_order_and_are_answered_once_despite_broken_connections(
        steps in prop::collection::vec(step(), 1..200),
    ) {
        let mut world = World {
            now: Instant::now(),
            sender: Sender::new(Limits::default(), 1),
            receiver: Receiver::default(),
            pass: Pass::default(),
            to_peer: vec![],
            to_sender: vec![],
            undone: vec![],
            delivered: vec![],
            refused: Default::default(),
            answered: vec![],
            appended: 0,
        };
        world.event(Event::Up);
        for step in &steps {
            world.step(step);
        }
        world.step(&Step::Break);
        for _ in 0..200 {
            world.step(&Step::Deliver);
            world.step(&Step::Answer);
            world.step(&Step::Wait);
        }
        prop_assert_eq!(&world.delivered, &(0..world.appended).collect::<Vec<_>>());
        world.answered.sort_unstable();
        prop_assert_eq!(&world.answered, &(0..world.appended).collect::<Vec<_>>());
        prop_assert_eq!(world.sender.stats().waiting, 0);
    }

    #[test]
    fn frame_decoder_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = Frame::decode(&bytes.into());
    }
}
