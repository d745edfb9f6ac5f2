//! Simulates message forwarding over a link: a buffer, one connection, and the nodes of the remote
//! cluster. Connections break, remote nodes refuse messages or restart, and the sender restarts.
//!
//! Checked properties:
//! - Every buffered message arrives, unless the remote refused it or it expired.
//! - First deliveries are in order.
//! - No remote node accepts a message twice, unless it restarted in between.
//! - Between two restarts, the sender reports each buffered message as finished only once.
//! - The sender respects the remote's receive window.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use spanmq_link_protocol::binding::InboundRule;
use spanmq_link_protocol::config::TopicList;
use spanmq_link_protocol::dedup::DedupWindow;
use spanmq_link_protocol::forward::{
    Command, EXPIRED, Event, ForwardSettings, Forwarder, Item, Outcome, WATCHDOG_MIN,
};
use spanmq_link_protocol::inbound::{DropCause, Dropped, InboundLink, decide, delivered_code};
use spanmq_link_protocol::message::{MessageProperties, MessageRecord, Publisher, Qos, Sender};
use spanmq_link_protocol::reason::ReasonWord;
use spanmq_link_protocol::term::DecodeLimits;

use super::Trace;

const STEPS: usize = 400;
/// Maximum number of steps after the last fault, enough to empty the buffer of any schedule.
const DRAIN_STEPS: usize = 6_000;
const REMOTES: usize = 3;
const IN_FLIGHT_MAX: u16 = 5;
const QUOTA_EXCEEDED: u8 = 0x97;

/// A scheduled event, which is delivered after a random delay.
#[derive(Debug)]
enum Due {
    Connected,
    Fetched { run: u64, items: Vec<Item> },
    Frame { wire: u64, item: Item },
    Ack { wire: u64, seq: u64, code: u8 },
}

#[derive(Debug, Clone, Copy)]
struct Wire {
    number: u64,
    remote: usize,
    window: usize,
}

struct World {
    random: StdRng,
    base: Instant,
    now_ms: u64,
    due: BTreeMap<(u64, u64), Due>,
    order: u64,
    healed: bool,
    topics: TopicList,
    forwarder: Forwarder,
    run: u64,
    /// The link's on-disk buffer, which survives restarts of the sender.
    buffer: BTreeMap<u64, Item>,
    /// The last sequence number that the sender's current run has fetched from the buffer.
    fetched: u64,
    appended: u64,
    wire: Option<Wire>,
    wires: u64,
    seen: Vec<DedupWindow>,
    /// Sequence numbers sent on the current connection and not yet acknowledged.
    open: BTreeSet<u64>,
    settled: BTreeSet<u64>,
    /// Messages that may be missing at the end, because the remote refused them or they expired.
    excused: BTreeSet<u64>,
    delivered: Vec<u64>,
    /// For each remote node, the messages that it has accepted since it last started.
    taken: Vec<BTreeSet<u64>>,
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
    world.event(Event::Resume)?;
    for _ in 0..DRAIN_STEPS {
        if world.buffer.is_empty() && world.due.is_empty() {
            break;
        }
        if world.due.is_empty() {
            world.tick(WATCHDOG_MIN)?;
        }
        world.advance()?;
    }
    world.verify()?;
    Ok(world.trace)
}

fn forwarder(seed: u64, now: Instant) -> Forwarder {
    let settings = ForwardSettings {
        max_inflight: Some(IN_FLIGHT_MAX),
        retry_interval: WATCHDOG_MIN,
        topic: "$LINK/cluster/msg/a".into(),
        has_classes: false,
    };
    let mut random = StdRng::seed_from_u64(seed);
    Forwarder::new(settings, Box::new(move || random.random()), now)
}

impl World {
    fn new(seed: u64) -> Self {
        let (mut random, base) = (StdRng::seed_from_u64(seed), Instant::now());
        Self {
            forwarder: forwarder(random.random(), base),
            random,
            base,
            now_ms: 0,
            due: BTreeMap::new(),
            order: 0,
            healed: false,
            topics: TopicList::new(&["t/#".to_owned()]).expect("a topic filter"),
            run: 0,
            buffer: BTreeMap::new(),
            fetched: 0,
            appended: 0,
            wire: None,
            wires: 0,
            seen: (0..REMOTES).map(|_| DedupWindow::default()).collect(),
            open: BTreeSet::new(),
            settled: BTreeSet::new(),
            excused: BTreeSet::new(),
            delivered: Vec::new(),
            taken: vec![BTreeSet::new(); REMOTES],
            trace: Trace::default(),
        }
    }

    fn now(&self) -> Instant {
        self.base + Duration::from_millis(self.now_ms)
    }

    fn one_in(&mut self, of: u32) -> bool {
        !self.healed && self.random.random_ratio(1, of)
    }

    fn step(&mut self) -> Result<(), String> {
        let choice = self.random.random_range(0..100);
        self.trace.event(&[choice, self.now_ms]);
        match choice {
            0..40 => self.publish(),
            40..80 => self.advance(),
            80..92 => self.tick(Duration::from_millis(1_500)),
            92..96 => self.cut(),
            96 => self.restart(),
            97 => {
                // A remote node restarts and loses its deduplication window.
                let remote = self.random.random_range(0..REMOTES);
                self.seen[remote] = DedupWindow::default();
                self.taken[remote].clear();
                match self.wire {
                    Some(wire) if wire.remote == remote => self.cut(),
                    _ => Ok(()),
                }
            }
            98 => self.event(Event::Pause),
            _ => self.event(Event::Resume),
        }
    }

    /// Appends a new message to the buffer, and notifies the forwarder.
    fn publish(&mut self) -> Result<(), String> {
        self.appended += 1;
        let seq = self.appended;
        let mut id = [0; 16];
        id[..8].copy_from_slice(&seq.to_be_bytes());
        let record = MessageRecord {
            id,
            qos: Qos::AtLeastOnce,
            from: Sender::Client("p".into()),
            retain: false,
            dup: false,
            topic: "t/1".into(),
            payload: seq.to_be_bytes().to_vec().into(),
            timestamp_ms: 0,
            publisher: Publisher::default(),
            properties: MessageProperties::default(),
        };
        let expires_at = self.one_in(10).then(|| self.now() + Duration::from_secs(2));
        let payload = record.encode(true);
        self.buffer.insert(seq, Item { expires_at, ..Item::new(seq, record.qos, payload) });
        self.event(Event::Available)
    }

    /// Schedules an event after all pending ones, because the connection and disk reads are both
    /// FIFO.
    fn later(&mut self, due: Due) {
        let last = self.due.last_key_value().map_or(0, |((at, _), _)| *at);
        self.order += 1;
        let at = last.max(self.now_ms + self.random.random_range(1..60));
        self.due.insert((at, self.order), due);
    }

    fn tick(&mut self, at_most: Duration) -> Result<(), String> {
        let next = self.forwarder.next_deadline().map_or(Duration::ZERO, |at| at - self.now());
        let whole_ms = u64::try_from(next.min(at_most).as_millis()).unwrap_or(0) + 1;
        self.now_ms += whole_ms;
        self.event(Event::Tick)
    }

    fn advance(&mut self) -> Result<(), String> {
        let Some(((at, _), due)) = self.due.pop_first() else { return Ok(()) };
        self.now_ms = self.now_ms.max(at);
        let alive = |wire: u64| self.wire.is_some_and(|now| now.number == wire);
        match due {
            Due::Connected => self.connected(),
            Due::Fetched { run, items } if run == self.run => self.event(Event::Fetched(items)),
            Due::Frame { wire, item } if alive(wire) => self.arrives(wire, &item),
            Due::Ack { wire, seq, code } if alive(wire) => {
                self.open.remove(&seq);
                self.event(Event::Acks(vec![(seq, code.into())]))
            }
            _ => Ok(()),
        }
    }

    fn connected(&mut self) -> Result<(), String> {
        if self.one_in(4) {
            return self.event(Event::Lost(ReasonWord::ConnectionRefused.into()));
        }
        self.wires += 1;
        let receive_maximum = self.random.random_range(1..=8_u16);
        let window = usize::from(receive_maximum.min(IN_FLIGHT_MAX));
        let remote = self.random.random_range(0..REMOTES);
        self.wire = Some(Wire { number: self.wires, remote, window });
        let receive_maximum = Some(receive_maximum);
        self.event(Event::Connected { receive_maximum, maximum_packet_size: None })
    }

    /// Breaks the connection. Either all in-flight traffic is lost, or only the acknowledgements.
    fn cut(&mut self) -> Result<(), String> {
        let Some(wire) = self.wire.take() else { return Ok(()) };
        self.open.clear();
        if self.one_in(2) {
            for due in std::mem::take(&mut self.due).into_values() {
                match due {
                    Due::Frame { wire: on, item } if on == wire.number => {
                        self.take_in(wire.remote, &item)?;
                    }
                    due => self.later(due),
                }
            }
        }
        self.event(Event::Lost(ReasonWord::ConnectionLost.into()))
    }

    /// Restarts the sending node. Only its on-disk buffer survives.
    fn restart(&mut self) -> Result<(), String> {
        (self.run, self.fetched, self.wire) = (self.run + 1, 0, None);
        self.open.clear();
        self.settled.clear();
        self.due.retain(|_, due| !matches!(due, Due::Connected));
        self.forwarder = forwarder(self.random.random(), self.now());
        self.event(Event::Tick)
    }

    fn arrives(&mut self, wire: u64, item: &Item) -> Result<(), String> {
        let remote = self.wire.map_or(0, |wire| wire.remote);
        let code = self.take_in(remote, item)?;
        self.later(Due::Ack { wire, seq: item.seq, code });
        Ok(())
    }

    /// Delivers a message to a remote node, and returns the reason code of its acknowledgement.
    fn take_in(&mut self, remote: usize, item: &Item) -> Result<u8, String> {
        if self.one_in(30) {
            self.excused.insert(item.seq);
            return Ok(QUOTA_EXCEEDED);
        }
        let rule = InboundRule::default();
        let link = InboundLink {
            enabled: true,
            remote_prefix: "",
            topics: &self.topics,
            rule: &rule,
            holder: None,
        };
        let decoded = MessageRecord::decode(item.payload.clone(), DecodeLimits::default());
        match decide(link, decoded, Some(&self.seen[remote])) {
            Ok(record) => {
                self.seen[remote].record(record.id);
                if !self.taken[remote].insert(item.seq) {
                    return Err(format!("message {} was delivered twice to one node", item.seq));
                }
                self.delivered.push(item.seq);
                Ok(delivered_code(true).into())
            }
            Err(Dropped { code, why: DropCause::Duplicate }) => Ok(code.into()),
            Err(Dropped { why, .. }) => Err(format!("message {} was dropped: {why:?}", item.seq)),
        }
    }

    fn event(&mut self, event: Event) -> Result<(), String> {
        for command in self.forwarder.handle(self.now(), event) {
            self.perform(command)?;
        }
        let small = |n: usize| n.min(7) as u64;
        let state = self.forwarder.state().0 as u64
            | small(self.buffer.len()) << 2
            | small(self.open.len()) << 5
            | small(self.due.len()) << 8
            | self.wire.map_or(0, |wire| small(wire.window)) << 11;
        self.trace.event(&[state]);
        self.trace.state(state);
        Ok(())
    }

    fn perform(&mut self, command: Command) -> Result<(), String> {
        match command {
            Command::Connect { .. } => self.later(Due::Connected),
            Command::Fetch { count } => {
                let next = self.buffer.range(self.fetched + 1..).take(count);
                let items: Vec<Item> = next.map(|(_, item)| item.clone()).collect();
                self.fetched = items.last().map_or(self.fetched, |item| item.seq);
                self.later(Due::Fetched { run: self.run, items });
            }
            Command::Publish { item, .. } => {
                let Some(wire) = self.wire else { return Err("sent without a connection".into()) };
                self.open.insert(item.seq);
                if self.open.len() > wire.window {
                    return Err(format!("{} in flight, {} allowed", self.open.len(), wire.window));
                }
                self.later(Due::Frame { wire: wire.number, item });
            }
            Command::Settle { seq, outcome } => {
                if !self.settled.insert(seq) {
                    return Err(format!("message {seq} was settled twice"));
                }
                if outcome == Outcome::Refused(EXPIRED) {
                    self.excused.insert(seq);
                }
            }
            Command::Trim { below } => self.buffer = self.buffer.split_off(&below),
            Command::Close => {
                self.due.retain(|_, due| !matches!(due, Due::Connected));
                self.wire = None;
                self.open.clear();
            }
            Command::GiveBack(_)
            | Command::TooLarge { .. }
            | Command::Unacknowledged { .. }
            | Command::Report { .. } => {}
        }
        Ok(())
    }

    fn verify(&self) -> Result<(), String> {
        let (mut first, mut last) = (BTreeSet::new(), 0);
        for seq in &self.delivered {
            if !first.insert(*seq) {
                continue;
            }
            // Allow refused or expired messages to be out of order, because after a restart the
            // sender may resend a refused message behind later ones.
            if *seq < last && !self.excused.contains(seq) {
                return Err(format!("message {seq} arrived after {last}"));
            }
            last = last.max(*seq);
        }
        let missing = (1..=self.appended).find(|s| !first.contains(s) && !self.excused.contains(s));
        match missing {
            Some(seq) => Err(format!("message {seq} of {} never arrived", self.appended)),
            None if !self.buffer.is_empty() => {
                Err(format!("{} items remain buffered", self.buffer.len()))
            }
            None => Ok(()),
        }
    }
}
