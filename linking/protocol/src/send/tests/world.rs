//! Simulates a buffer, the send engine, two connections and a remote, in virtual time.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use spanmq_queue::{Queue, Queued, Tier};

use crate::reason::{Reason, ReasonWord};
use crate::send::{Admission, Answer, Candidate, Changes, Engine, Fate, Hashes, Protocol};
use crate::sink::{Refusal, Verdict, classify};

pub(super) const PROTOCOLS: [Protocol; 4] = [
    Protocol::Mqtt,
    Protocol::Http { batch_max: 1 },
    Protocol::Http { batch_max: 50 },
    Protocol::Kafka { batch_max: 50 },
];
const CONNECTIONS: usize = 2;
const WINDOW: usize = 32;
const ROUND_TRIP: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Message {
    pub(super) seq: u64,
    pub(super) publisher: u64,
    pub(super) topic: u64,
}

impl Queued for Message {
    fn size(&self) -> usize {
        1
    }

    fn lane(&self) -> u64 {
        self.publisher
    }

    fn tier(&self) -> Tier {
        Tier::Disk
    }
}

/// What the remote would say about a message that came alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Says {
    Yes,
    Later,
    /// Like `Later`, but no sign of overload: HTTP 404, or an unspecified error.
    Unknown,
    Never,
    Busy,
    /// The connection breaks before the remote has read the message.
    Nothing,
}

pub(super) struct World {
    pub(super) now: Instant,
    pub(super) engine: Engine,
    pub(super) queue: Queue<Message>,
    pub(super) remote: Box<dyn FnMut(Message) -> Says>,
    /// For each connection, the requests in flight with the time of their answers.
    lines: [VecDeque<(Instant, Vec<Message>)>; CONNECTIONS],
    /// When each connection takes its next turn. As in the product, nothing polls.
    turns: [Option<Instant>; CONNECTIONS],
    published: u64,
    /// The messages below this sequence number have expired.
    pub(super) expired_below: u64,
    pub(super) arrived: Vec<Message>,
    pub(super) given_up: Vec<u64>,
    /// The number of messages in each request.
    pub(super) requests: Vec<usize>,
}

impl World {
    pub(super) fn new(protocol: Protocol, remote: impl FnMut(Message) -> Says + 'static) -> Self {
        Self {
            now: Instant::now(),
            engine: Engine::new(protocol, CONNECTIONS, Box::new(|| 7)),
            queue: Queue::new(CONNECTIONS),
            remote: Box::new(remote),
            lines: Default::default(),
            turns: Default::default(),
            published: 0,
            expired_below: 0,
            arrived: Vec::new(),
            given_up: Vec::new(),
            requests: Vec::new(),
        }
    }

    /// Buffers a message. The first has the sequence number 0.
    pub(super) fn publish(&mut self, publisher: u64, topic: u64) {
        let message = Message { seq: self.published, publisher, topic };
        self.turns[self.queue.push(message.seq, message)] = Some(self.now);
        self.published += 1;
    }

    pub(super) fn queued(&self) -> usize {
        self.queue.total().messages
    }

    /// Runs until nothing is in flight.
    pub(super) fn settle(&mut self) {
        while !self.engine.is_idle() {
            self.run(ROUND_TRIP / 10);
        }
    }

    pub(super) fn wake(&mut self) {
        self.turns = [Some(self.now); CONNECTIONS];
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        for _ in 0..10_000_000 {
            let answers = self.lines.iter().map(|line| line.front().map(|it| it.0));
            let events = answers.enumerate().map(|(at, due)| (due, true, at));
            let turns = self.turns.iter().enumerate().map(|(at, due)| (*due, false, at));
            let next = events.chain(turns).filter(|it| it.0.is_some_and(|due| due <= end)).min();
            let Some((Some(due), is_answer, connection)) = next else { return self.now = end };
            self.now = self.now.max(due);
            if is_answer { self.answer(connection) } else { self.turn(connection) }
        }
        panic!("the engine spins");
    }

    fn target(queue: &Queue<Message>, protocol: Protocol) -> impl Fn(u64) -> Hashes {
        let is_fixed = matches!(protocol, Protocol::Http { batch_max } if batch_max > 1);
        move |seq| {
            let topic = queue.get(seq).map_or(0, |it| it.topic);
            Hashes { target: if is_fixed { 0 } else { topic }, topic }
        }
    }

    fn turn(&mut self, connection: usize) {
        let (protocol, in_flight) = (self.engine.protocol(), self.lines[connection].len());
        let window = match protocol {
            Protocol::Mqtt => WINDOW - in_flight,
            _ if in_flight > 0 => return self.turns[connection] = None,
            _ => usize::MAX,
        };
        let released = self.engine.release(self.now, Self::target(&self.queue, protocol));
        self.apply(released);
        let (mut turn, mut taken) = (self.engine.begin(self.now, connection, window), Vec::new());
        while let Some(seq) = self.queue.next_unsent(connection) {
            let message = *self.queue.get(seq).unwrap();
            let candidate = Candidate { seq, lane: message.publisher, is_qos0: false };
            let target = Self::target(&self.queue, protocol);
            match self.engine.admit(&mut turn, candidate, move || target(seq)) {
                Admission::Stop => break,
                Admission::Park => {}
                Admission::Send { .. } => taken.push(message),
            }
            self.queue.mark_sent(connection);
        }
        self.turns[connection] = self.engine.next_turn(&turn);
        let expired = taken.extract_if(.., |it| it.seq < self.expired_below);
        let expired: Vec<_> = expired.map(|it| (it.seq, Answer::Expired)).collect();
        if !expired.is_empty() {
            let target = Self::target(&self.queue, protocol);
            let changes = self.engine.answered(self.now, connection, expired, target);
            self.apply(changes);
            self.turns[connection] = Some(self.now);
        }
        for request in taken.chunks(if protocol == Protocol::Mqtt { 1 } else { usize::MAX }) {
            self.requests.push(request.len());
            self.lines[connection].push_back((self.now + ROUND_TRIP, request.to_vec()));
            self.turns[connection] = Some(self.now);
        }
    }

    fn answer(&mut self, connection: usize) {
        let (protocol, line) = (self.engine.protocol(), &mut self.lines[connection]);
        let mut messages = line.pop_front().unwrap().1;
        // Messages share an answer if they are in one HTTP request, or in one Kafka partition.
        let group = |it: &Message| {
            matches!(protocol, Protocol::Kafka { .. }).then_some((it.publisher, it.topic))
        };
        let mut worst = BTreeMap::new();
        for message in &messages {
            let says = worst.entry(group(message)).or_insert(Says::Yes);
            *says = (self.remote)(*message).max(*says);
        }
        let all = worst.values().copied().max().filter(|it| *it >= Says::Busy);
        if all == Some(Says::Nothing) {
            messages.extend(line.drain(..).flat_map(|it| it.1));
        }
        let said: Vec<_> =
            messages.iter().map(|it| all.unwrap_or_else(|| worst[&group(it)])).collect();
        self.arrived
            .extend(messages.iter().zip(&said).filter(|it| *it.1 == Says::Yes).map(|it| *it.0));
        let answers = match protocol {
            Protocol::Mqtt => said.into_iter().map(puback).collect(),
            _ => classify(
                &Vec::from_iter(said.into_iter().map(|it| verdict(it, protocol))),
                protocol,
                false,
            ),
        };
        let answers = messages.iter().map(|it| it.seq).zip(answers).collect();
        let target = Self::target(&self.queue, protocol);
        let changes = self.engine.answered(self.now, connection, answers, target);
        self.apply(changes);
        self.turns[connection] = Some(self.now);
    }

    fn apply(&mut self, changes: Changes) {
        changes.requeued.iter().for_each(|seq| self.queue.mark_unsent(*seq));
        for (seq, fate) in changes.finished {
            self.queue.remove(seq);
            self.given_up.extend(matches!(fate, Fate::GivenUp(_)).then_some(seq));
        }
        if changes.wakes {
            self.wake();
        }
    }

    /// Whether each publisher's messages on each topic have arrived in order, and only once.
    pub(super) fn is_in_order(&self) -> bool {
        let mut last = BTreeMap::new();
        self.arrived.iter().all(|it| last.insert((it.publisher, it.topic), it.seq) < Some(it.seq))
    }
}

fn puback(says: Says) -> Answer {
    let of = |code: u8| Answer::of_puback(code.into(), ReasonWord::PublishRefused);
    match says {
        Says::Yes => of(0),
        Says::Later | Says::Busy => of(0x97),
        Says::Unknown => of(0x80),
        Says::Never => of(0x87),
        Says::Nothing => Answer::Unanswered,
    }
}

fn verdict(says: Says, protocol: Protocol) -> Verdict {
    let is_kafka = matches!(protocol, Protocol::Kafka { .. });
    let word = if is_kafka { ReasonWord::KafkaUnavailable } else { ReasonWord::HttpUnavailable };
    match says {
        Says::Yes => Verdict::Delivered,
        Says::Later | Says::Unknown if is_kafka => Verdict::Unavailable(Reason::new(word)),
        Says::Unknown => Verdict::Failed(ReasonWord::HttpWrongTarget.into(), None),
        Says::Later => Verdict::Failed(word.into(), None),
        Says::Never => Verdict::Refused(Refusal::new(ReasonWord::MessageRefused, "")),
        Says::Busy => Verdict::Failed(word.into(), Some(Duration::ZERO)),
        Says::Nothing => Verdict::Failed(ReasonWord::ConnectionRefused.into(), None),
    }
}
