//! Simulates the message queue between two nodes, with broken connections, spool failures and
//! crashes.
//!
//! Checked properties:
//! - Every message acknowledged as held is eventually delivered.
//! - No message is delivered twice, unless the sender or the receiver restarted in between.
//! - First deliveries are in order within each lane.
//! - The sender reports the outcome of each message once, unless it crashes first.
//! - The spool is empty once the queue is.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use spanmq_forward::{
    Command, Event, Item, Limits, Outcome, RangeOutcome, Receiver, Sender, first_sequence,
};

use super::Trace;

const LANES: u64 = 3;
const STEPS: usize = 400;
/// Maximum number of steps after the last fault, enough to empty the queue of any schedule.
const DRAIN_STEPS: usize = 4_000;

/// A scheduled event, which is delivered after a random delay.
#[derive(Debug, Clone)]
enum Due {
    Frame { wire: u64, stream: u64, items: Vec<Item> },
    Answers { wire: u64, stream: u64, outcomes: Vec<RangeOutcome> },
    SpoolWork { run: u64 },
    Stored { run: u64, stream: u64, item: Item },
}

/// A disk operation on the spool.
enum Work {
    Append(Vec<Item>),
    Forget(u64),
}

struct World {
    random: StdRng,
    base: Instant,
    now_ms: u64,
    due: BTreeMap<(u64, u64), Due>,
    order: u64,
    sender: Sender<u64>,
    sender_run: u64,
    stream: u64,
    spool: VecDeque<Item>,
    /// Pending operations, which run in order as in `node/transport/src/spool_work.rs`.
    spool_work: VecDeque<Work>,
    receiver: Receiver,
    receiver_run: u64,
    /// The number of the current connection, or `None` while it is down.
    wire: Option<u64>,
    wires: u64,
    healed: bool,
    next_message: u64,
    /// Messages whose publisher was told that they are held, so they must be delivered.
    held: BTreeSet<u64>,
    answered: BTreeSet<u64>,
    /// The messages in the order in which they were stored, each with the number of sender and
    /// receiver restarts so far.
    stored: Vec<(u64, u64)>,
    trace: Trace,
}

/// Simulates the schedule of `seed`.
///
/// # Errors
/// A description of the violated property.
pub(super) fn schedule(seed: u64) -> Result<Trace, String> {
    let mut world = World::new(seed);
    for _ in 0..STEPS {
        world.step()?;
    }
    world.healed = true;
    for _ in 0..DRAIN_STEPS {
        if world.wire.is_none() {
            world.connect()?;
        }
        if world.due.is_empty() && world.sender.stats().waiting == 0 {
            break;
        }
        world.advance()?;
        world.tick()?;
    }
    world.verify()?;
    Ok(world.trace)
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            base: Instant::now(),
            now_ms: 0,
            due: BTreeMap::new(),
            order: 0,
            sender: Sender::new(Limits::default(), first_sequence(0)),
            sender_run: 0,
            stream: 1,
            spool: VecDeque::new(),
            spool_work: VecDeque::new(),
            receiver: Receiver::default(),
            receiver_run: 0,
            wire: None,
            wires: 0,
            healed: false,
            next_message: 0,
            held: BTreeSet::new(),
            answered: BTreeSet::new(),
            stored: Vec::new(),
            trace: Trace::default(),
        }
    }

    fn now(&self) -> Instant {
        self.base + Duration::from_millis(self.now_ms)
    }

    /// Schedules a frame or reply after the earlier ones in its direction, because a connection is
    /// FIFO.
    fn on_wire(&mut self, due: Due) {
        let last = self.due.iter().rev().find(|(_, d)| same_direction(d, &due)).map(|(at, _)| at.0);
        let at = (self.now_ms + self.random.random_range(1..=80)).max(last.unwrap_or(0));
        self.order += 1;
        self.due.insert((at, self.order), due);
    }

    fn step(&mut self) -> Result<(), String> {
        match self.random.random_range(0..100) {
            0..45 => self.publish(),
            45..80 => self.advance(),
            80..88 => self.tick(),
            88..92 => {
                self.trace.event(&[1]);
                self.wire = None;
                self.event(Event::Down)
            }
            92..97 if self.wire.is_none() => self.connect(),
            97 => self.kill_receiver(),
            98 => self.kill_sender(),
            _ => Ok(()),
        }
    }

    fn publish(&mut self) -> Result<(), String> {
        let lane = self.random.random_range(0..LANES);
        let number = self.next_message;
        self.next_message += 1;
        self.trace.event(&[2, lane, number]);
        let message = Bytes::copy_from_slice(&(number * LANES + lane).to_be_bytes());
        let item = Item {
            sequence: 0,
            lane,
            plain: true,
            groups: Vec::new(),
            acknowledged: true,
            message,
            rest: None,
            is_fanned_out: false,
        };
        let (token, from_link) = (Some(number), number.is_multiple_of(2));
        self.event(Event::Append { item, token, elsewhere: false, from_link })?;
        let commands = self.sender.flush(self.now());
        self.perform(commands)
    }

    fn tick(&mut self) -> Result<(), String> {
        self.now_ms += self.random.random_range(1..300);
        self.trace.event(&[3, self.now_ms]);
        self.event(Event::Tick)
    }

    fn connect(&mut self) -> Result<(), String> {
        self.wires += 1;
        self.wire = Some(self.wires);
        self.trace.event(&[4, self.wires]);
        self.event(Event::Up)
    }

    fn kill_receiver(&mut self) -> Result<(), String> {
        self.receiver_run += 1;
        self.trace.event(&[5, self.receiver_run]);
        self.receiver = Receiver::default();
        self.wire = None;
        self.event(Event::Down)
    }

    /// Restarts the sender. Only the messages in its on-disk spool survive.
    fn kill_sender(&mut self) -> Result<(), String> {
        self.sender_run += 1;
        self.trace.event(&[6, self.sender_run]);
        self.wire = None;
        self.spool_work.clear();
        let held = Vec::from(self.spool.clone());
        if held.is_empty() {
            self.stream += 1;
        }
        self.sender = Sender::new(Limits::default(), first_sequence(self.sender_run));
        self.sender.restore(self.now(), held);
        // Mark all earlier messages as answered, so that a further outcome for one is a violation:
        // their publishers died with the node.
        self.answered.extend(0..self.next_message);
        Ok(())
    }

    /// Advances the clock to the next scheduled event and processes it.
    fn advance(&mut self) -> Result<(), String> {
        let Some(((at, order), due)) = self.due.pop_first() else { return Ok(()) };
        self.now_ms = self.now_ms.max(at);
        self.trace.event(&[7, at, order]);
        match due {
            Due::Frame { wire, stream, items } if self.wire == Some(wire) => {
                let received = self.receiver.items(stream, items);
                for item in received.deliver {
                    self.stored_later(stream, item);
                }
                if !received.answers.is_empty() {
                    self.on_wire(Due::Answers { wire, stream, outcomes: received.answers });
                }
                Ok(())
            }
            Due::Answers { wire, stream, outcomes } if self.wire == Some(wire) => {
                if stream == self.stream { self.event(Event::Answers(outcomes)) } else { Ok(()) }
            }
            Due::Stored { run, stream, item } if run == self.receiver_run => {
                self.stored.push((number(&item), self.sender_run + self.receiver_run));
                let answers = self.receiver.done(stream, (item.sequences(), Outcome::Held));
                if let Some(wire) = self.wire.filter(|_| answers) {
                    let outcomes = vec![(item.sequences(), Outcome::Held)];
                    self.on_wire(Due::Answers { wire, stream, outcomes });
                }
                Ok(())
            }
            Due::SpoolWork { run } if run == self.sender_run => self.work_on_spool(),
            _ => Ok(()),
        }
    }

    /// Performs the oldest pending operation on the spool. A failed append also fails all appends
    /// that wait behind it.
    fn work_on_spool(&mut self) -> Result<(), String> {
        let last = |items: &[Item]| items.last().map_or(0, |item| item.sequence);
        match self.spool_work.pop_front() {
            Some(Work::Append(items)) if !self.healed && self.random.random_ratio(1, 12) => {
                let mut failed = vec![last(&items)];
                for work in std::mem::take(&mut self.spool_work) {
                    match work {
                        Work::Append(items) => failed.push(last(&items)),
                        Work::Forget(_) => self.spool_work.push_back(work),
                    }
                }
                failed.into_iter().try_for_each(|upto| self.event(Event::SpoolFailed(upto)))
            }
            Some(Work::Append(items)) => {
                let upto = last(&items);
                self.spool.extend(items);
                self.event(Event::Spooled(upto))
            }
            Some(Work::Forget(upto)) => {
                while self.spool.pop_front_if(|item| item.sequence <= upto).is_some() {}
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Schedules the completion of a delivery after the earlier ones of its lane. Other lanes may
    /// overtake it, because they go to other workers.
    fn stored_later(&mut self, stream: u64, item: Item) {
        let is_ahead =
            |due: &Due| matches!(due, Due::Stored { item: it, .. } if it.lane == item.lane);
        let last = self.due.iter().rev().find(|(_, due)| is_ahead(due));
        let at = last.map_or(0, |(at, _)| at.0).max(self.now_ms + self.random.random_range(1..=40));
        self.order += 1;
        self.due.insert((at, self.order), Due::Stored { run: self.receiver_run, stream, item });
    }

    fn event(&mut self, event: Event<u64>) -> Result<(), String> {
        let commands = self.sender.handle(self.now(), event);
        self.perform(commands)
    }

    fn perform(&mut self, commands: Vec<Command<u64>>) -> Result<(), String> {
        for command in commands {
            match command {
                Command::Send(items) => {
                    if let Some(wire) = self.wire {
                        self.on_wire(Due::Frame { wire, stream: self.stream, items });
                    }
                }
                Command::Spool(items) => self.spool_later(Work::Append(items)),
                Command::ChooseAgain(items) | Command::ChooseEvictions(items) => {
                    return Err(format!("unexpected eviction or group redelivery of {items:?}"));
                }
                Command::Forget(upto) => self.spool_later(Work::Forget(upto)),
                Command::Done(token, outcome) => {
                    if !self.answered.insert(token) {
                        return Err(format!("message {token} was answered twice"));
                    }
                    if outcome == Outcome::Held {
                        self.held.insert(token);
                    }
                }
            }
        }
        let stats = self.sender.stats();
        let small = |n: usize| n.min(7) as u64;
        self.trace.state(
            small(stats.waiting)
                | small(stats.spooled) << 3
                | small(self.spool.len()) << 6
                | u64::from(self.wire.is_some()) << 9
                | small(self.due.len()) << 10,
        );
        Ok(())
    }

    fn spool_later(&mut self, work: Work) {
        self.spool_work.push_back(work);
        let at = self.now_ms + self.random.random_range(1..=20);
        self.order += 1;
        self.due.insert((at, self.order), Due::SpoolWork { run: self.sender_run });
    }

    fn verify(&self) -> Result<(), String> {
        let mut first: BTreeMap<u64, u64> = BTreeMap::new();
        let mut last_of_lane: BTreeMap<u64, u64> = BTreeMap::new();
        for (message, runs) in &self.stored {
            let (number, lane) = (message / LANES, message % LANES);
            if let Some(before) = first.get(&number) {
                if before == runs {
                    return Err(format!("message {number} was delivered twice without a restart"));
                }
                continue;
            }
            first.insert(number, *runs);
            let before = last_of_lane.insert(lane, number).unwrap_or(0);
            if before > number {
                return Err(format!("lane {lane}: {number} arrived after {before}"));
            }
        }
        if let Some(lost) = self.held.iter().find(|message| !first.contains_key(message)) {
            return Err(format!("message {lost} was answered as held and never delivered"));
        }
        match (self.sender.stats().waiting, self.spool.len()) {
            (0, 0) => Ok(()),
            (0, left) => Err(format!("{left} delivered items remain in the spool")),
            (waiting, _) => Err(format!("{waiting} items remain queued")),
        }
    }
}

fn number(item: &Item) -> u64 {
    item.message.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

fn same_direction(a: &Due, b: &Due) -> bool {
    matches!(
        (a, b),
        (Due::Frame { .. }, Due::Frame { .. }) | (Due::Answers { .. }, Due::Answers { .. })
    )
}
