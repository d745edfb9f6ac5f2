//! Checks that bursts change only the encoding of messages, not the behaviour of the queue.

use proptest::prelude::*;
use spanmq_session::codec::{BurstRest, BurstWriter, encode_message};
use spanmq_session::{Message, MessageId, Origin, ProtocolVersion, Publisher, QoS};

use super::*;

const BOOT: spanmq_clock::Instant = spanmq_clock::Instant::BOOT;

/// Builds the messages with these numbers twice: as one burst, and as one item per message.
fn burst_and_singles(numbers: std::ops::Range<u64>) -> (Item, Vec<Item>) {
    let from = std::sync::Arc::<str>::from("sensor");
    let message = |number: u64| Message {
        id: MessageId(u128::from(number).to_be_bytes()),
        topic: format!("t/{}", number / 3).parse().unwrap(),
        payload: vec![7; number as usize % 40].into(),
        qos: QoS::AtLeastOnce,
        retain: false,
        properties: Default::default(),
        from: from.clone(),
        publisher: Publisher { username: None, peer: None, version: ProtocolVersion::V5 },
        timestamp_ms: 0,
        received: BOOT,
        origin: Origin::Local,
        link_wait_s: 0,
        repeated: false,
    };
    let messages: Vec<_> = numbers.map(message).collect();
    let single = |message| {
        let mut record = Vec::new();
        encode_message(message, BOOT, &mut record).unwrap();
        Item { message: record.into(), ..item(0) }
    };
    let singles: Vec<_> = messages.iter().map(single).collect();
    let mut rest = BurstWriter::default();
    assert!(messages[1..].iter().all(|message| rest.push(&messages[0], message)));
    let rest = (rest.count() > 0).then(|| Box::new(BurstRest::from(rest)));
    (Item { rest, ..singles[0].clone() }, singles)
}

/// All actions that the outbound queue's sender has requested, with bursts expanded into single
/// messages so that runs with and without bursts can be compared.
#[derive(Debug, Default, PartialEq)]
struct Issued {
    sent: Vec<(u64, Bytes)>,
    done: Vec<(u64, Outcome)>,
    forgotten: Option<u64>,
    others: Vec<Command<Numbers>>,
}

/// The test's stand-in for a ticket: the numbers of the messages that a publisher waits for.
#[derive(Debug, Clone, PartialEq)]
struct Numbers(std::ops::Range<u64>);

impl Token for Numbers {
    fn part(&self, index: usize) -> Self {
        let number = self.0.start + index as u64;
        Self(number..number + 1)
    }
}

struct Side {
    sender: Sender<Numbers>,
    issued: Issued,
    /// The sequence numbers in each unanswered frame.
    frames: Vec<Vec<u64>>,
    bursts_sent: usize,
}

impl Side {
    fn new(limits: Limits) -> Self {
        let sender = Sender::new(limits, 1);
        Self { sender, issued: Issued::default(), frames: Vec::new(), bursts_sent: 0 }
    }

    fn append(&mut self, now: Instant, item: Item, first: u64, is_awaited: bool) {
        let token = is_awaited.then(|| Numbers(first..first + item.messages() as u64));
        self.event(now, Event::Append { item, token, elsewhere: false, from_link: false });
    }

    fn event(&mut self, now: Instant, event: Event<Numbers>) {
        let commands = self.sender.handle(now, event);
        self.note(commands);
    }

    fn note(&mut self, commands: Vec<Command<Numbers>>) {
        for command in commands {
            match command {
                Command::Send(items) => self.sent(&items),
                Command::Done(Numbers(all), outcome) => {
                    self.issued.done.extend(all.map(|number| (number, outcome)));
                }
                Command::Forget(upto) => {
                    self.issued.forgotten = self.issued.forgotten.max(Some(upto))
                }
                other => self.issued.others.push(other),
            }
        }
    }

    fn sent(&mut self, items: &[Item]) {
        self.frames.push(items.iter().flat_map(Item::sequences).collect());
        for item in items {
            let rest = item.rest.iter().flat_map(|rest| rest.records(&item.message));
            let records =
                [item.message.clone()].into_iter().chain(rest.map(|it| it.unwrap().into()));
            self.issued.sent.extend(item.sequences().zip(records));
            self.bursts_sent += usize::from(item.rest.is_some());
        }
    }
}

#[derive(Debug, Clone)]
enum Step {
    /// Appends bursts, each given as (length, whether a publisher waits for it).
    Append(Vec<(u64, bool)>),
    /// Makes the peer answer an unanswered frame: (frame index, divisor, outcome). Messages whose
    /// sequence number is a multiple of the divisor get the outcome; the others get `Held`.
    Answer(usize, u64, Outcome),
    Wait(u64),
    Event(Event<Numbers>),
    /// Reconnects to a peer with this incarnation.
    Reach(u64),
    /// Completes all requested spool writes, with success (`true`) or failure.
    Spool(bool),
    Replicated(bool),
    Abandon,
}

fn step() -> impl Strategy<Value = Step> {
    use prop::sample::select;
    let outcomes = vec![Outcome::Held, Outcome::NoSubscribers, Outcome::Refused(BUSY)];
    prop_oneof![
        12 => prop::collection::vec((1..9_u64, any::<bool>()), 1..4).prop_map(Step::Append),
        8 => (0..3_usize, Just(1)).prop_map(|(it, all)| Step::Answer(it, all, Outcome::Held)),
        3 => (0..3_usize, 1..9_u64, select(outcomes)).prop_map(|(a, b, c)| Step::Answer(a, b, c)),
        4 => select(vec![1, 100, 600]).prop_map(Step::Wait),
        1 => Just(Step::Event(Event::Down)),
        1 => Just(Step::Event(Event::Evict(Vec::new()))),
        2 => (0..2_u64).prop_map(Step::Reach),
        2 => any::<bool>().prop_map(Step::Spool),
        1 => any::<bool>().prop_map(Step::Replicated),
        1 => Just(Step::Abandon),
    ]
}

impl Side {
    /// Applies one step. `first` is the number of the next message.
    fn step(&mut self, step: &Step, now: Instant, mut first: u64, has_bursts: bool) {
        match step.clone() {
            Step::Append(bursts) => {
                for (length, is_awaited) in bursts {
                    let (burst, singles) = burst_and_singles(first..first + length);
                    for (number, item) in
                        (first..).zip(if has_bursts { vec![burst] } else { singles })
                    {
                        self.append(now, item, number, is_awaited);
                    }
                    first += length;
                }
                let commands = self.sender.flush(now);
                self.note(commands);
            }
            Step::Answer(frame, _, _) if frame >= self.frames.len() => {}
            Step::Answer(frame, divisor, outcome) => {
                let mut answers = Vec::new();
                for it in self.frames.remove(frame) {
                    let outcome = if it % divisor == 0 { outcome } else { Outcome::Held };
                    push_answer(&mut answers, (it..it + 1, outcome));
                }
                self.event(now, Event::Answers(answers));
            }
            Step::Wait(_) => self.event(now, Event::Tick),
            Step::Event(event) => self.event(now, event),
            Step::Reach(incarnation) => {
                self.event(now, Event::Reached(Some(Process { node: 1, incarnation })));
                self.event(now, Event::Up);
            }
            Step::Spool(true) => self.event(now, Event::Spooled(u64::MAX)),
            Step::Spool(false) => self.event(now, Event::SpoolFailed(u64::MAX)),
            Step::Replicated(replicated) => self.sender.set_replicated(replicated),
            Step::Abandon => {
                let commands = self.sender.abandon();
                self.note(commands);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]
    #[test]
    fn sender_treats_a_burst_like_its_individual_messages(
        steps in prop::collection::vec(step(), 1..60),
        items_max in 8..200_usize,
        bytes_max in 500..20_000_usize,
        overflow in prop::sample::select(vec![Overflow::DropOldest, Overflow::Refuse]),
    ) {
        let limits = Limits { items_max, bytes_max, overflow, ..Limits::default() };
        let (mut now, mut first) = (Instant::now(), 0);
        let (mut bursts, mut singles) = (Side::new(limits), Side::new(limits));
        for step in [Step::Reach(0)].iter().chain(&steps) {
            if let Step::Wait(millis) = step {
                now += Duration::from_millis(*millis);
            }
            bursts.step(step, now, first, true);
            singles.step(step, now, first, false);
            first += 100;
            prop_assert_eq!(
                std::mem::take(&mut bursts.issued),
                std::mem::take(&mut singles.issued)
            );
            let (ours, exact) = (bursts.sender.stats(), singles.sender.stats());
            prop_assert!((exact.waiting_bytes..=bytes_max).contains(&ours.waiting_bytes));
            prop_assert_eq!(Stats { waiting_bytes: exact.waiting_bytes, ..ours }, exact);
        }
    }
}

#[test]
fn burst_is_split_on_resend() {
    let (mut side, now) = (Side::new(Limits::default()), Instant::now());
    for step in [Step::Reach(0), Step::Append(vec![(5, true)]), Step::Reach(0)] {
        side.step(&step, now, 0, true);
    }
    assert_eq!((side.issued.sent.len(), side.bursts_sent), (10, 1));
}

#[test]
fn receiver_deduplicates_burst_messages_that_are_resent_individually() {
    let (burst, singles) = burst_and_singles(0..4);
    let numbered = |(sequence, item)| Item { sequence, ..item };
    let (burst, singles) = (numbered((5, burst)), (5..).zip(singles).map(numbered));
    let (mut receiver, singles) = (Receiver::default(), singles.collect::<Vec<_>>());
    assert_eq!(receiver.items(&mut Pass::default(), 9, vec![burst]).deliver.len(), 1);
    assert_eq!(
        receiver.items(&mut Pass::default(), 9, singles.clone()),
        Received::default(),
        "in progress"
    );
    receiver.done(9, (5..7, Outcome::Held));
    receiver.done(9, (7..8, Outcome::Refused(BUSY)));
    receiver.done(9, (8..9, Outcome::NoSubscribers));
    let answers = vec![(5..7, Outcome::Held), (8..9, Outcome::NoSubscribers)];
    let deliver = vec![singles[2].clone()];
    assert_eq!(
        receiver.items(&mut Pass::default(), 9, singles),
        Received { deliver, again: vec![7], answers }
    );
}

#[test]
fn late_burst_is_dropped_if_one_of_its_messages_was_already_resent_individually() {
    let (burst, singles) = burst_and_singles(0..2);
    let numbered = |item: &Item, sequence| vec![Item { sequence, ..item.clone() }];
    let mut receiver = Receiver::default();
    assert_eq!(receiver.items(&mut Pass::default(), 9, numbered(&singles[0], 5)).deliver.len(), 1);
    receiver.done(9, (5..6, Outcome::Refused(BUSY)));
    let mut old = Pass::default();
    assert_eq!(receiver.items(&mut old, 9, numbered(&burst, 5)), Received::default());
    assert_eq!(receiver.items(&mut old, 9, numbered(&singles[0], 7)), Received::default());
    assert_eq!(receiver.items(&mut Pass::default(), 9, numbered(&singles[1], 6)).deliver.len(), 1);
}
