//! What the clients have sent and received, and when the faults were active.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::{Add, Range};
use std::time::Duration;

use spanmq::SimulatedNode;
use spanmq_session::DropReason;
use spanmq_test_checks::state::{Truth, Value};

use crate::plan::{Cluster, Fault, Machine};

/// A receiver that gets nothing for this long may be away, while its messages are queued.
const PAUSE_US: u64 = 300_000;
/// How long after the end of a disk fault a publisher can still get a refusal because of it.
const REFUSAL_LAG_US: u64 = 10_000_000;

pub(crate) const WILL_FILTER: &str = "wills/#";
/// The prefix of the topics that two clients write at once.
pub(crate) const RIVAL_TOPICS: &str = "dev/rivals/";

/// A message: the index of its publisher, and its number among that publisher's messages.
pub(crate) type Id = (u8, u32);

/// The start of each payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Payload {
    Message(Id),
    /// A device's retained value with its number.
    Value(u32),
    /// The will of the connection with this number.
    Will(u32),
    Empty,
}

impl Payload {
    pub(crate) fn encode(self) -> Vec<u8> {
        let (kind, number) = match self {
            Self::Message(id) => id,
            Self::Value(number) => (b'v', number),
            Self::Will(number) => (b'w', number),
            Self::Empty => return Vec::new(),
        };
        [&[kind][..], &number.to_be_bytes()].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let Some([kind, number @ ..]) = bytes.first_chunk::<5>() else { return Self::Empty };
        match (*kind, u32::from_be_bytes(*number)) {
            (b'v', number) => Self::Value(number),
            (b'w', number) => Self::Will(number),
            id => Self::Message(id),
        }
    }

    pub(crate) fn value(self) -> Value {
        match self {
            Self::Value(number) => Value::Message(number.into()),
            Self::Will(number) => Value::Will(number.into()),
            Self::Message(_) | Self::Empty => Value::Nothing,
        }
    }
}

/// The messages that nodes have counted as given up.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Dropped {
    pub(crate) by_queues: u64,
    /// Without those that `latest` has replaced.
    pub(crate) by_links: u64,
}

impl Dropped {
    pub(crate) fn of(node: &SimulatedNode) -> Self {
        let by_link = |metrics: &serde_json::Value| {
            metrics["forwarding"]["dropped_queue_full"].as_u64().expect("a link has this metric")
        };
        let links =
            node.links(true).into_iter().filter_map(|it| serde_json::from_str(&it.metrics?).ok());
        let dropped = &node.broker.metrics().dropped;
        let reasons = [DropReason::QueueFull, DropReason::Evicted];
        let by_queues = reasons.map(|it| dropped[it as usize].get()).iter().sum();
        Self { by_queues, by_links: links.map(|it| by_link(&it)).sum() }
    }
}

impl Add for Dropped {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            by_queues: self.by_queues + other.by_queues,
            by_links: self.by_links + other.by_links,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Sent {
    pub(crate) at_us: u64,
    /// The publisher's connections on which it was sent first and last.
    pub(crate) connections: (u64, u64),
    pub(crate) is_acknowledged: bool,
    /// When it was acknowledged, or else 0.
    pub(crate) acknowledged_us: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Role {
    /// It gets the publishers' messages, with at most this QoS.
    Subscriber(u8),
    /// All members of a shared group together.
    #[default]
    Group,
    /// It gets the devices' values and wills.
    Watcher,
    /// It gets everything that crosses the link, as that arrives.
    Emqx,
}

#[derive(Debug, Default)]
pub(crate) struct Receiver {
    pub(crate) name: String,
    pub(crate) cluster: Cluster,
    pub(crate) role: Role,
    /// Its messages in the order of their first arrival.
    pub(crate) order: Vec<Id>,
    /// When each has first arrived, and how often in all.
    pub(crate) arrivals: BTreeMap<Id, (u64, u32)>,
    /// The messages that have arrived again, and when.
    pub(crate) repeats: Vec<(Id, u64)>,
    /// The topics of the rivals on which it has got one value twice in a row, and when.
    pub(crate) repeated_values: Vec<(String, u64)>,
    /// The last message on each topic of the devices.
    pub(crate) values: BTreeMap<String, Value>,
    /// For each topic whose last message is older than an earlier one: when it can have entered
    /// the receiver's queue.
    pub(crate) late_values: BTreeMap<String, Range<u64>>,
    /// When the last message arrived, and when the last pause between two began.
    quiet_us: (u64, u64),
    /// The highest number on each topic of the devices; a deletion is higher than any.
    newest: BTreeMap<String, u32>,
    /// The messages that EMQX has dropped so shortly before it enabled its half that no check came between.
    pub(crate) unnoticed: Vec<(String, Payload)>,
    /// The sensors whose wills have arrived.
    pub(crate) wills: BTreeSet<u32>,
}

impl Receiver {
    pub(crate) fn has_dropped(&self, payload: Payload) -> bool {
        self.unnoticed.iter().any(|(_, it)| *it == payload)
    }

    /// Whether it has got the value `number` of a topic, or a later one.
    pub(crate) fn has_had(&self, topic: &str, number: u64) -> bool {
        self.newest.get(topic).is_some_and(|newest| u64::from(*newest) >= number)
    }

    fn note_lateness(&mut self, topic: &str, payload: Payload) {
        let ((last_us, pause_us), now_us) = (self.quiet_us, now_us());
        self.quiet_us = (now_us, if now_us > last_us + PAUSE_US { last_us } else { pause_us });
        self.late_values.remove(topic);
        let number = match payload {
            Payload::Message(_) => return,
            // `has_had` tells whether a newer value came before it.
            Payload::Will(_) => 0,
            Payload::Value(number) => number,
            Payload::Empty => u32::MAX,
        };
        let newest = self.newest.entry(topic.to_owned()).or_default();
        *newest = number.max(*newest);
        self.late_values
            .extend((number < *newest).then(|| (topic.into(), self.quiet_us.1..now_us)));
    }
}

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) sent: BTreeMap<Id, Sent>,
    pub(crate) receivers: Vec<Receiver>,
    /// What each topic of the devices must hold, and since when.
    pub(crate) truths: BTreeMap<String, (Truth, u64)>,
    /// The sensors that a node has accepted, and when.
    pub(crate) due_wills: BTreeMap<u32, u64>,
    pub(crate) faults: Vec<(Fault, Range<u64>)>,
    /// When which link has reported `running`, although its remote was down.
    pub(crate) running: Vec<(u64, String)>,
    /// When which node of `a` was seen without its lease, in the order of time.
    pub(crate) without_lease: Vec<(u64, Machine)>,
    /// From this time on, each cluster knows the subscriptions of its remotes.
    pub(crate) linked_us: u64,
    /// The broken guarantees that clients have noticed.
    pub(crate) problems: Vec<String>,
    /// A hash of all events and their times. Two runs of one seed have the same.
    trace: DefaultHasher,
}

pub(crate) fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().expect("a run is short")
}

pub(crate) fn now_us() -> u64 {
    micros(turmoil::sim_elapsed().unwrap_or_default())
}

impl History {
    /// Adds a receiver, and returns its index.
    pub(crate) fn add_receiver(&mut self, name: &str, cluster: Cluster, role: Role) -> usize {
        self.receivers.push(Receiver {
            name: name.to_owned(),
            cluster,
            role,
            ..Receiver::default()
        });
        self.receivers.len() - 1
    }

    pub(crate) fn note(&mut self, event: impl Hash) {
        (now_us(), event).hash(&mut self.trace);
    }

    pub(crate) fn trace(&self) -> u64 {
        self.trace.finish()
    }

    pub(crate) fn sent(&mut self, id: Id, connection: u64) {
        let first = Sent {
            at_us: now_us(),
            connections: (connection, 0),
            is_acknowledged: false,
            acknowledged_us: 0,
        };
        self.sent.entry(id).or_insert(first).connections.1 = connection;
    }

    pub(crate) fn acknowledged(&mut self, id: Id) {
        self.note(id);
        self.sent
            .entry(id)
            .and_modify(|sent| (sent.is_acknowledged, sent.acknowledged_us) = (true, now_us()));
    }

    pub(crate) fn all_acknowledged(&self) -> impl Iterator<Item = Id> {
        self.sent.iter().filter(|(_, sent)| sent.is_acknowledged).map(|(id, _)| *id)
    }

    pub(crate) fn received(&mut self, receiver: usize, topic: &str, payload: &[u8]) {
        let payload = Payload::decode(payload);
        self.note((receiver, topic, payload));
        self.receivers[receiver].note_lateness(topic, payload);
        let Receiver { name, order, arrivals, repeats, values, wills, .. } =
            &mut self.receivers[receiver];
        tracing::debug!(client = name, topic, ?payload, "received");
        match payload {
            Payload::Message(id) => {
                let (_, count) = arrivals.entry(id).or_insert((now_us(), 0));
                order.extend((*count == 0).then_some(id));
                repeats.extend((*count > 0).then(|| (id, now_us())));
                *count += 1;
            }
            Payload::Will(sensor) if spanmq_test_checks::matches(WILL_FILTER, topic) => {
                wills.insert(sensor);
            }
            _ => drop(values.insert(topic.to_owned(), payload.value())),
        }
    }

    /// Call it before [`Self::received`], unless the packet is a retransmission.
    pub(crate) fn note_repeated_value(&mut self, receiver: usize, topic: &str, payload: &[u8]) {
        let Receiver { values, repeated_values, .. } = &mut self.receivers[receiver];
        if topic.starts_with(RIVAL_TOPICS)
            && values.get(topic) == Some(&Payload::decode(payload).value())
        {
            repeated_values.push((topic.to_owned(), now_us()));
        }
    }

    /// Notes what a topic must hold from now on. With `None`, that is unknown.
    pub(crate) fn set_truth(&mut self, topic: &str, truth: Option<Truth>) {
        self.truths.remove(topic);
        self.truths.extend(truth.map(|it| (topic.to_owned(), (it, now_us()))));
    }

    pub(crate) fn will_is_due(&mut self, sensor: u32) {
        self.due_wills.insert(sensor, now_us());
    }

    pub(crate) fn fault(&mut self, fault: Fault, begins: bool, at: Duration) {
        if begins {
            return self.faults.push((fault, micros(at)..u64::MAX));
        }
        let open = self.faults.iter_mut().find(|(it, time)| *it == fault && time.end == u64::MAX);
        open.into_iter().for_each(|(_, time)| time.end = micros(at));
    }

    pub(crate) fn is_remote_down(&self) -> bool {
        self.faults
            .iter()
            .any(|(it, time)| *it == Fault::KillAll(Cluster::B) && time.end == u64::MAX)
    }

    /// Whether `node` has reached no other member since `since_us`. The end of another fault of the
    /// network can repair some of its paths.
    pub(crate) fn is_isolated_since(&self, node: Machine, since_us: u64) -> bool {
        let mut cuts = self.faults.iter().filter(|(fault, _)| fault.cuts_members());
        let all = cuts.clone();
        cuts.any(|(fault, time)| {
            matches!(fault, Fault::Isolate(it, _) if *it == node)
                && time.start < since_us
                && time.end == u64::MAX
                && all.clone().filter(|(_, other)| other.end >= time.start).count() == 1
        })
    }

    pub(crate) fn running(&mut self, link: String) {
        self.running.push((now_us(), link));
    }

    pub(crate) fn lacks_lease(&mut self, node: Machine) {
        self.without_lease.push((now_us(), node));
    }

    /// Notes that a message for no link was refused for lack of space, which only a disk fault excuses.
    pub(crate) fn bystander_refused(&mut self) {
        let is_excused = self.faults.iter().any(|(fault, time)| {
            matches!(fault, Fault::LowDisk(_) | Fault::FullDisk(_))
                && now_us() < time.end.saturating_add(REFUSAL_LAG_US)
        });
        if !is_excused {
            self.fail("a message that crosses no link was refused with 0x97".to_owned());
        }
    }

    /// Records a broken guarantee that a client has noticed.
    pub(crate) fn fail(&mut self, problem: String) {
        tracing::error!("{problem}");
        self.problems.push(problem);
    }
}
