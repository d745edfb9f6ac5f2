//! A backlog leaves memory, and follows the node's room (decision 94).

use std::collections::BTreeMap;

use spanmq_queue::NO_SPACE;
use spanmq_queue::loss::{LossCounts, LossReason};
use spanmq_queue::room::{DiskFacts, Ledger, Owner};

use super::*;

const KB: usize = 1 << 10;
/// The base size is 100 messages of 100 KB.
const MESSAGE_BYTES: usize = 100 * KB;

/// A sender with a spool that answers at once, and a ledger.
struct Node {
    sender: Sender<u64>,
    now: Instant,
    spool: BTreeMap<u64, Item>,
    ledger: Ledger,
    room_bytes: usize,
    /// The sequence numbers that were sent, and have no answer yet.
    unanswered: Vec<u64>,
    refused: usize,
}

impl Node {
    /// A node whose peer is down, with room for that many messages.
    fn new(room: usize, limits: Limits) -> Self {
        let limits = Limits { bytes_max: 100 * MESSAGE_BYTES, ..limits };
        let (sender, now) = (Sender::new(limits, 1), Instant::now());
        let (spool, ledger, unanswered) = Default::default();
        let room_bytes = room * MESSAGE_BYTES;
        let mut node = Self { sender, now, spool, ledger, room_bytes, unanswered, refused: 0 };
        node.event(Event::Down);
        node.tick();
        node
    }

    fn event(&mut self, event: Event<u64>) {
        let commands = self.sender.handle(self.now, event);
        self.perform(commands);
    }

    fn perform(&mut self, commands: Vec<Command<u64>>) {
        for command in commands {
            match command {
                Command::Send(items) => self.unanswered.extend(items.iter().map(|it| it.sequence)),
                Command::Spool(items) => {
                    let last = items.last().unwrap().sequence;
                    self.spool.extend(items.into_iter().map(|it| (it.sequence, it)));
                    self.event(Event::Spooled(last));
                }
                Command::Load(all) => {
                    let items = all.iter().filter_map(|it| self.spool.get(it).cloned()).collect();
                    self.event(Event::Loaded(Some(items)));
                }
                Command::Forget(upto) => self.spool.retain(|it, _| *it > upto),
                Command::Done(_, outcome) => self.refused += usize::from(outcome != Outcome::Held),
                Command::ChooseEvictions(items, mut all) => {
                    all.extend(items.iter().map(|it| it.sequence));
                    all.sort_unstable();
                    all.truncate(5);
                    self.event(Event::Evict(all));
                }
                Command::ChooseAgain(_) => panic!("no message is for a group"),
            }
        }
    }

    fn tick(&mut self) {
        self.now += Duration::from_secs(1);
        let (available_bytes, bytes_max) = (i64::MAX / 2, self.room_bytes as u64);
        let disk = DiskFacts { journal_bytes: 0, available_bytes, bytes_max };
        let (verdicts, outlook) = self.ledger.settle((Owner::Spool(2), self.sender.report()), disk);
        self.sender.follow(verdicts.first().copied().unwrap_or_default(), outlook);
        self.event(Event::Tick);
    }

    fn publish(&mut self, count: u64) {
        let item = Item { message: vec![0; MESSAGE_BYTES].into(), ..item(0) };
        for token in (0..count).map(Some) {
            self.event(Event::Append {
                item: item.clone(),
                token,
                elsewhere: false,
                from_link: false,
            });
            let commands = self.sender.flush(self.now);
            self.perform(commands);
            self.tick();
        }
    }

    fn in_memory(&self) -> usize {
        (1..self.sender.next_sequence()).filter(|it| self.sender.has_in_memory(*it)).count()
    }

    /// Answers until nothing more is sent. Returns what the peer has taken, in order.
    fn answer(&mut self, outcome: impl Fn(u64) -> Outcome) -> Vec<u64> {
        let mut taken = Vec::new();
        while !self.unanswered.is_empty() {
            let sequence = self.unanswered.remove(0);
            taken.extend((outcome(sequence) == Outcome::Held).then_some(sequence));
            self.event(Event::Answers(vec![(sequence..sequence + 1, outcome(sequence))]));
            assert!(self.in_memory() < 30);
        }
        taken
    }

    fn drain(&mut self) -> Vec<u64> {
        self.event(Event::Up);
        self.answer(|_| Outcome::Held)
    }
}

#[test]
fn backlog_beyond_the_base_size_leaves_memory_and_arrives_in_order() {
    let mut node = Node::new(1_000, Limits::default());
    node.publish(300);
    assert!(node.in_memory() < 30);
    node.event(Event::Up);
    node.publish(2);
    assert_eq!(node.answer(|_| Outcome::Held), Vec::from_iter(1..=302));
    assert_eq!((node.sender.stats(), node.spool.len()), (Stats::default(), 0));
}

#[test]
fn backlog_loses_its_oldest_messages_when_the_room_ends_or_shrinks() {
    let mut node = Node::new(200, Limits::default());
    node.publish(190);
    assert!(node.sender.take_losses().is_empty());
    node.publish(110);
    assert!((190..=200).contains(&node.sender.stats().waiting));
    node.room_bytes = 0;
    (0..50).for_each(|_| node.tick());
    let kept = node.sender.stats().waiting as u64;
    assert!((80..=100).contains(&kept), "it keeps what a fixed base size would: {kept}");
    assert_eq!(node.sender.take_losses(), LossCounts::of(LossReason::QueueFull, 300 - kept));
    assert_eq!(node.drain(), Vec::from_iter(301 - kept..=300));
}

#[test]
fn backlog_that_refuses_keeps_its_surplus_when_the_room_ends() {
    let mut node = Node::new(200, Limits { overflow: Overflow::Refuse, ..Limits::default() });
    node.publish(150);
    node.room_bytes = 0;
    node.tick();
    node.publish(10);
    assert_eq!((node.refused, node.drain()), (10, Vec::from_iter(1..=150)));
}

#[test]
fn fixed_size_holds_although_there_is_room() {
    let fixed_bytes = Some(50 * MESSAGE_BYTES);
    let mut node = Node::new(1_000, Limits { fixed_bytes, ..Limits::default() });
    node.publish(150);
    assert!((35..=50).contains(&node.sender.stats().waiting));
}

#[test]
fn messages_that_the_peer_keeps_refusing_do_not_stop_the_others() {
    let mut node = Node::new(1_000, Limits::default());
    node.publish(80);
    let outcome =
        |it: u64| if it.is_multiple_of(10) { Outcome::Held } else { Outcome::Refused(NO_SPACE) };
    node.event(Event::Up);
    let mut taken = node.answer(outcome);
    node.tick();
    taken.extend(node.answer(outcome));
    assert_eq!(taken, Vec::from_iter((10..=80).step_by(10)));
    node.tick();
    let rest = Vec::from_iter((1..80).filter(|it: &u64| !it.is_multiple_of(10)));
    assert_eq!(node.answer(|_| Outcome::Held), rest);
}

#[test]
fn damaged_message_is_counted_and_a_failed_read_is_repeated() {
    let mut node = Node::new(1_000, Limits::default());
    node.publish(3);
    node.sender = Sender::new(Limits::default(), 1);
    node.sender.restore(node.now, (1..=3).map(|it| (it, MESSAGE_BYTES)));
    assert_eq!(node.sender.handle(node.now, Event::Up), [Command::Load(vec![1, 2, 3])]);
    assert_eq!(node.sender.handle(node.now, Event::Loaded(None)), []);
    node.spool.remove(&2);
    node.tick();
    assert_eq!(node.answer(|_| Outcome::Held), [1, 3]);
    assert_eq!(node.sender.take_losses(), LossCounts::of(LossReason::Damaged, 1));
}
