//! Simulates message forwarding over a link: a buffer, one or two connections, and the nodes of the
//! remote cluster. Connections break, remote nodes stall, restart, and refuse or ignore messages,
//! the remote's half is disabled, and the sender restarts. Commands are performed as in `linking/src/forwarder.rs`.
//!
//! Checked properties:
//! - Every buffered message arrives, unless the remote ignored it, it had no subscriber, or it expired.
//! - First deliveries are in order within each lane, except for those that the remote has put off.
//! - No remote node delivers a message again that it has stored, unless it restarted in between.
//! - Between two restarts, the sender reports each buffered message as finished only once.
//! - The sender respects the remote's receive window.

mod buffer;
mod remote;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use spanmq_link_protocol::forward::{
    Command, Event, ForwardSettings, Forwarder, Item, RemoteKind, Verdict, WATCHDOG_MIN,
};
use spanmq_link_protocol::message::Qos;
use spanmq_link_protocol::reason::ReasonWord;
use spanmq_link_protocol::send::{Answer, Changes, Engine, Fate, Hashes, Protocol};

use self::buffer::Buffer;
use self::remote::Remote;
use super::Trace;

const STEPS: usize = 400;
/// Maximum number of steps after the last fault, enough to empty the buffer of any schedule.
const DRAIN_STEPS: usize = 6_000;
const REMOTES: usize = 3;
const LANES: u64 = 3;
const IN_FLIGHT_MAX: u16 = 5;
const NO_SUBSCRIBERS: u8 = 0x10;
const QUOTA_EXCEEDED: u8 = 0x97;

/// A scheduled event of one connection, which is delivered after a random delay.
#[derive(Debug)]
enum Due {
    Connected,
    Frame(Wire, Item),
    /// The remote has stored or refused the message with this number, and answers with this code.
    Done(Wire, u64, u8),
    Ack(Wire, u64, u8),
    /// The remote answers a check of its half.
    Check(Wire),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Wire {
    number: u64,
    remote: usize,
    remote_run: u64,
    window: usize,
}

struct Connection {
    forwarder: Forwarder,
    wire: Option<Wire>,
    /// Sequence numbers sent on the current wire and not yet acknowledged.
    open: BTreeSet<u64>,
    /// When the connection looks into the buffer again, if no event comes first.
    fetch_at: Option<Instant>,
}

struct World {
    random: StdRng,
    now: Instant,
    /// Each event with its time and its connection. They stay in order, because a wire is FIFO.
    due: VecDeque<(Instant, usize, Due)>,
    healed: bool,
    is_paused: bool,
    engine: Engine,
    connections: Vec<Connection>,
    buffer: Buffer,
    appended: u64,
    wires: u64,
    remotes: Vec<Remote>,
    /// Whether the remote accepts connections, but reads nothing from them.
    is_stalled: bool,
    /// Whether the remote drops all messages and answers 0x10, as EMQX does while its half is disabled.
    is_disabled: bool,
    /// Messages without a subscriber, which also get 0x10.
    unwanted: BTreeSet<u64>,
    /// Messages that the remote reads but does not answer, until the faults end.
    ignored: BTreeSet<u64>,
    /// Messages that may be missing at the end: ignored or expired ones.
    excused: BTreeSet<u64>,
    /// Messages that the remote has refused for a full queue, so later ones in flight overtake them.
    put_off: BTreeSet<u64>,
    delivered: Vec<u64>,
    trace: Trace,
}

/// Simulates the schedule of `seed`.
///
/// # Errors
/// A description of the violated property.
pub(super) fn schedule(seed: u64) -> Result<Trace, String> {
    let mut world = World::after_faults(seed)?;
    world.healed = true;
    world.ignored.clear();
    world.pause(false)?;
    for _ in 0..DRAIN_STEPS {
        if world.buffer.queued() == 0 && world.due.is_empty() {
            break;
        }
        world.advance_or_wait()?;
    }
    world.verify()?;
    Ok(world.trace)
}

impl World {
    fn after_faults(seed: u64) -> Result<Self, String> {
        let mut world = Self {
            random: StdRng::seed_from_u64(seed),
            now: Instant::now(),
            due: VecDeque::new(),
            healed: false,
            is_paused: false,
            engine: Engine::new(Protocol::Mqtt, 1, Box::new(|| 0)),
            connections: Vec::new(),
            buffer: Buffer::new(1),
            appended: 0,
            wires: 0,
            remotes: (0..REMOTES).map(|_| Remote::new(0)).collect(),
            is_stalled: false,
            is_disabled: false,
            unwanted: BTreeSet::new(),
            ignored: BTreeSet::new(),
            excused: BTreeSet::new(),
            put_off: BTreeSet::new(),
            delivered: Vec::new(),
            trace: Trace::default(),
        };
        world.restart()?;
        (0..STEPS).try_for_each(|_| world.step())?;
        Ok(world)
    }

    fn one_in(&mut self, of: u32) -> bool {
        !self.healed && self.random.random_ratio(1, of)
    }

    fn step(&mut self) -> Result<(), String> {
        let choice = self.random.random_range(0..100);
        let at = self.random.random_range(0..self.connections.len());
        self.trace.event(&[choice, at as u64]);
        match choice {
            0..30 => self.publish(),
            30 => self.disable_remote(),
            31..78 => (0..3).try_for_each(|_| self.advance()),
            78..89 => self.tick(Duration::from_millis(1_500)),
            89 => self.wait_for_timeouts(),
            90..94 => self.cut(at),
            94 => self.restart(),
            95 => self.restart_remote(),
            _ => self.pause(choice == 96),
        }
    }

    fn pause(&mut self, is_paused: bool) -> Result<(), String> {
        self.is_paused = is_paused;
        self.broadcast(&Event::Tick)
    }

    /// Appends a new message to the buffer, and notifies its connection.
    fn publish(&mut self) -> Result<(), String> {
        self.appended += 1;
        let seq = self.appended;
        if self.one_in(100) {
            self.ignored.insert(seq);
        }
        if self.one_in(8) {
            self.unwanted.insert(seq);
        }
        let expires_at = self.one_in(10).then(|| self.now + Duration::from_secs(2));
        let item = Item { expires_at, ..Item::new(seq, Qos::AtLeastOnce, remote::message(seq)) };
        let at = self.buffer.append(seq % LANES, item);
        self.pump(at)
    }

    fn later(&mut self, at: usize, due: Due) {
        let delay = Duration::from_millis(self.random.random_range(1..60));
        self.due.push_back((self.now + delay, at, due));
    }

    /// Advances the clock towards the next deadline, and runs the timers and the buffer's
    /// maintenance.
    fn tick(&mut self, at_most: Duration) -> Result<(), String> {
        let deadlines =
            self.connections.iter().flat_map(|it| [it.forwarder.next_deadline(), it.fetch_at]);
        self.now += deadlines.flatten().min().map_or(at_most, |at| at_most.min(at - self.now));
        self.buffer.checkpoint();
        self.broadcast(&Event::Tick)
    }

    /// Lets several acknowledgement timeouts pass, in half of the cases with a stalled remote.
    fn wait_for_timeouts(&mut self) -> Result<(), String> {
        self.is_stalled = self.one_in(2);
        let end = self.now + WATCHDOG_MIN * self.random.random_range(1..=4);
        while self.now < end {
            self.advance_or_wait()?;
        }
        if std::mem::take(&mut self.is_stalled) {
            // A wire must not deliver the frames behind those that it has lost.
            self.due.retain(|(.., due)| !matches!(due, Due::Frame(..)));
            (0..self.connections.len()).try_for_each(|at| self.cut(at))?;
        }
        Ok(())
    }

    /// Disables the remote's half under traffic, and enables it once the answers of that time have
    /// been checked. W-37 does not cover a shorter interruption.
    fn disable_remote(&mut self) -> Result<(), String> {
        self.is_disabled = true;
        for _ in 0..self.random.random_range(0..10) {
            self.publish()?;
            self.advance()?;
        }
        while self.connections.iter().any(|it| it.forwarder.inflight() > 0)
            || self.due.iter().any(|(.., due)| !matches!(due, Due::Check(_) | Due::Connected))
        {
            self.advance_or_wait()?;
        }
        self.is_disabled = false;
        Ok(())
    }

    fn advance_or_wait(&mut self) -> Result<(), String> {
        if self.due.is_empty() { self.tick(WATCHDOG_MIN) } else { self.advance() }
    }

    fn advance(&mut self) -> Result<(), String> {
        let Some((time, at, due)) = self.due.pop_front() else { return Ok(()) };
        self.now = self.now.max(time);
        let is_running = |wire: Wire| self.remotes[wire.remote].run == wire.remote_run;
        let current = self.connections.get(at).and_then(|it| it.wire);
        match due {
            Due::Connected => self.connected(at),
            Due::Frame(wire, item) if is_running(wire) && !self.is_stalled => {
                self.arrives(at, wire, &item)
            }
            Due::Done(wire, seq, code) if is_running(wire) => {
                if code == 0 {
                    self.remotes[wire.remote].store(seq);
                }
                self.later(at, Due::Ack(wire, seq, code));
                Ok(())
            }
            Due::Ack(wire, seq, code) if current == Some(wire) => {
                self.connections[at].open.remove(&seq);
                self.event(at, Event::Acks(vec![(seq, code.into())]))
            }
            Due::Check(wire) if current == Some(wire) => {
                let verdict = match (self.one_in(10), self.is_disabled) {
                    (true, _) => Verdict::Unanswered(ReasonWord::HandshakeTimeout.into()),
                    (false, true) => Verdict::Refused,
                    (false, false) => Verdict::Works,
                };
                self.event(at, Event::Checked(verdict))
            }
            _ => Ok(()),
        }
    }

    fn connected(&mut self, at: usize) -> Result<(), String> {
        if self.one_in(4) {
            return self.event(at, Event::Lost(ReasonWord::ConnectionRefused.into()));
        }
        self.wires += 1;
        let receive_maximum = self.random.random_range(1..=8_u16);
        let window = usize::from(receive_maximum.min(IN_FLIGHT_MAX));
        let remote = self.random.random_range(0..REMOTES);
        let remote_run = self.remotes[remote].run;
        self.connections[at].wire = Some(Wire { number: self.wires, remote, remote_run, window });
        let receive_maximum = Some(receive_maximum);
        let (kind, round_trip) = (RemoteKind::Other, Duration::from_millis(60));
        self.event(at, Event::Connected { receive_maximum, kind, round_trip })
    }

    /// Ends a wire. Either all in-flight traffic is lost, or only the acknowledgements.
    fn close(&mut self, at: usize) {
        self.connections[at].open.clear();
        if let Some(wire) = self.connections[at].wire.take()
            && self.one_in(2)
        {
            self.due.retain(|(.., due)| !matches!(due, Due::Frame(on, _) if *on == wire));
        }
    }

    fn cut(&mut self, at: usize) -> Result<(), String> {
        if self.connections[at].wire.is_none() {
            return Ok(());
        }
        self.close(at);
        self.event(at, Event::Lost(ReasonWord::ConnectionLost.into()))
    }

    /// Restarts the sending node, with one or two connections. Only the buffer's disk survives.
    fn restart(&mut self) -> Result<(), String> {
        (0..self.connections.len()).for_each(|at| self.close(at));
        self.due.retain(|(.., due)| !matches!(due, Due::Connected));
        let count = self.random.random_range(1..=2);
        self.buffer.reopen(count);
        let mut random = StdRng::seed_from_u64(self.random.random());
        self.engine = Engine::new(Protocol::Mqtt, count, Box::new(move || random.random()));
        self.connections = (0..count).map(|_| self.connection()).collect();
        self.broadcast(&Event::Tick)
    }

    fn connection(&mut self) -> Connection {
        let settings =
            ForwardSettings { max_inflight: Some(IN_FLIGHT_MAX), retry_interval: WATCHDOG_MIN };
        let mut random = StdRng::seed_from_u64(self.random.random());
        let forwarder = Forwarder::new(settings, Box::new(move || random.random()), self.now);
        Connection { forwarder, wire: None, open: BTreeSet::new(), fetch_at: None }
    }

    /// Restarts a remote node, which loses its connections and its deduplication window.
    fn restart_remote(&mut self) -> Result<(), String> {
        let remote = self.random.random_range(0..REMOTES);
        self.remotes[remote] = Remote::new(self.remotes[remote].run + 1);
        for at in 0..self.connections.len() {
            if self.connections[at].wire.is_some_and(|wire| wire.remote == remote) {
                self.cut(at)?;
            }
        }
        Ok(())
    }

    fn arrives(&mut self, at: usize, wire: Wire, item: &Item) -> Result<(), String> {
        if self.is_disabled {
            self.later(at, Due::Done(wire, item.seq, NO_SUBSCRIBERS));
        } else if self.ignored.contains(&item.seq) {
            self.excused.insert(item.seq);
        } else if self.unwanted.contains(&item.seq) {
            self.excused.insert(item.seq);
            self.later(at, Due::Done(wire, item.seq, NO_SUBSCRIBERS));
        } else if self.one_in(30) {
            self.put_off.insert(item.seq);
            self.later(at, Due::Done(wire, item.seq, QUOTA_EXCEEDED));
        } else {
            self.delivered.extend(self.remotes[wire.remote].delivers(item)?.then_some(item.seq));
            self.later(at, Due::Done(wire, item.seq, 0));
        }
        Ok(())
    }

    fn broadcast(&mut self, event: &Event) -> Result<(), String> {
        (0..self.connections.len()).try_for_each(|at| self.event(at, event.clone()))
    }

    fn event(&mut self, at: usize, event: Event) -> Result<(), String> {
        for command in self.connections[at].forwarder.handle(self.now, event) {
            match command {
                Command::Connect { .. } => self.later(at, Due::Connected),
                Command::Settle(answers) => self.settle(at, answers)?,
                Command::Check(_) => {
                    let wire = self.connections[at].wire.ok_or("a check without a connection")?;
                    self.later(at, Due::Check(wire));
                }
                Command::Close => self.close(at),
                // The product only logs or displays these.
                Command::Unacknowledged { .. }
                | Command::Unconfirmed(_)
                | Command::Report { .. } => {}
            }
        }
        self.pump(at)?;
        let Connection { forwarder, wire, open, .. } = &self.connections[at];
        let small = |n: usize| n.min(7) as u64;
        let state = forwarder.state().0 as u64
            | small(self.buffer.queued()) << 2
            | small(open.len()) << 5
            | small(self.due.len()) << 8
            | wire.map_or(0, |wire| small(wire.window)) << 11
            | small(self.buffer.settled_on_disk()) << 14;
        self.trace.event(&[state]);
        self.trace.state(state);
        Ok(())
    }

    fn settle(&mut self, at: usize, answers: Vec<(u64, Answer)>) -> Result<(), String> {
        let changes = self.engine.answered(self.now, at, answers, |_| Hashes::default());
        self.apply(changes)
    }

    fn apply(&mut self, changes: Changes) -> Result<(), String> {
        self.buffer.requeue(&changes.requeued);
        for (seq, fate) in changes.finished {
            self.buffer.settle(seq).ok_or_else(|| format!("message {seq} was settled twice"))?;
            self.excused.extend((fate == Fate::Expired).then_some(seq));
        }
        if changes.wakes {
            self.connections.iter_mut().for_each(|it| it.fetch_at = Some(self.now));
        }
        Ok(())
    }

    /// Sends what the engine admits. A full socket or a byte limit may put that off, or cut it short.
    fn pump(&mut self, at: usize) -> Result<(), String> {
        self.connections[at].fetch_at = None;
        let Connection { forwarder, wire, .. } = &self.connections[at];
        let Some((room, wire)) = forwarder.room().zip(*wire).filter(|_| !self.is_paused) else {
            return Ok(());
        };
        let released = self.engine.release(self.now, |_| Hashes::default());
        self.apply(released)?;
        let count = if self.one_in(3) { self.random.random_range(0..2) } else { usize::MAX };
        let mut turn = self.engine.begin(self.now, at, room);
        let items =
            self.buffer.fetch(at, count, |it| self.engine.admit(&mut turn, it, Hashes::default));
        let soon =
            (count < usize::MAX || !items.is_empty()).then(|| self.now + Duration::from_millis(5));
        self.connections[at].fetch_at = self.engine.next_turn(&turn).into_iter().chain(soon).min();
        for item in items {
            if item.expires_at.is_some_and(|at| at <= self.now) {
                self.settle(at, vec![(item.seq, Answer::Expired)])?;
                continue;
            }
            let Connection { forwarder, open, .. } = &mut self.connections[at];
            forwarder.sent(self.now, item.seq, item.payload.len());
            open.insert(item.seq);
            if open.len() > wire.window {
                return Err(format!("{} in flight, {} allowed", open.len(), wire.window));
            }
            self.later(at, Due::Frame(wire, item));
        }
        Ok(())
    }

    fn verify(&self) -> Result<(), String> {
        let (mut first, mut last_of_lane) = (BTreeSet::new(), BTreeMap::new());
        for &seq in self.delivered.iter().filter(|seq| first.insert(**seq)) {
            let last = last_of_lane.entry(seq % LANES).or_insert(0);
            // Allow refused or ignored messages to be out of order, because the sender may resend
            // one after the remote has accepted later ones.
            if seq < *last && !self.excused.contains(&seq) && !self.put_off.contains(&seq) {
                return Err(format!("message {seq} arrived after {last}"));
            }
            *last = seq.max(*last);
        }
        let missing = (1..=self.appended).find(|s| !first.contains(s) && !self.excused.contains(s));
        match (missing, self.buffer.queued()) {
            (Some(seq), _) => Err(format!("message {seq} of {} never arrived", self.appended)),
            (None, 0) => Ok(()),
            (None, queued) => Err(format!("{queued} items remain buffered")),
        }
    }
}
