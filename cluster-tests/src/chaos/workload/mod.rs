//! The client workloads that run during the faults. Every operation is recorded in the history.

mod bulk;
mod config;
mod device;
mod mover;
mod payload;
mod peer;
mod publisher;
mod room;
mod routes;
mod sinks;
mod storm;
mod subscriber;
mod traces;
mod writer;

use std::time::Duration;

use super::arena::Arena;
use super::history::Op;
use super::plan::{DEVICE_FILTER, Fault, Feature, RemoteFault, Workload};
use crate::client::Version;
pub(crate) use bulk::publish_bulk;
pub(crate) use peer::{admits, ping};
use publisher::Publisher;
pub(crate) use room::{leave_sessions, outgrow_room};
pub(crate) use sinks::read_kafka;
pub(crate) use storm::storm;
use subscriber::Subscriber;
pub(crate) use traces::trace_shows_a_delivery;
pub(crate) use writer::Writer;

/// The number of consumers of a backlog. Together, their queues can fill a small memory.
pub(crate) const CONSUMERS: usize = 24;
const RETAIN_AS_PUBLISHED: u8 = 8;

/// One client or process of a workload, ready to run on a thread of its own.
pub(crate) enum Worker {
    Publisher(Box<Publisher>),
    Subscriber(Box<Subscriber>),
    Routes(usize),
    Config(usize),
    Device(usize),
    Mover(usize),
    Http,
    Traces,
}

impl Worker {
    /// Whether this worker is a publisher. Publishers start after all subscribers have subscribed.
    #[must_use]
    pub(crate) fn publishes(&self) -> bool {
        matches!(self, Self::Publisher(_))
    }

    /// Runs the client until `arena` signals the drain phase or the end of the run.
    pub(crate) fn run(self, arena: &Arena) {
        match self {
            Self::Publisher(publisher) => publisher.run(arena),
            Self::Subscriber(subscriber) => subscriber.run(arena),
            Self::Routes(number) => routes::run(arena, number),
            Self::Config(number) => config::run(arena, number),
            Self::Device(number) => device::run(arena, number),
            Self::Mover(number) => mover::run(arena, number),
            Self::Http => sinks::receive_http(arena),
            Self::Traces => traces::run(arena),
        }
    }
}

/// Creates the clients of all workloads in the plan.
#[must_use]
pub(crate) fn workers(arena: &Arena) -> Vec<Worker> {
    let mut all = Vec::new();
    for workload in &arena.plan.workloads {
        match workload {
            Workload::Seq => seq(arena, &mut all),
            Workload::Retained => retained(arena, &mut all),
            Workload::Shared => shared(arena, &mut all),
            Workload::Link if arena.plan.remote_nodes > 0 => link(arena, &mut all),
            Workload::Link => {}
            Workload::Routes => all.extend((0..2).map(Worker::Routes)),
            Workload::Config => all.extend((0..config::CLIENTS).map(Worker::Config)),
            Workload::Devices => devices(arena, &mut all),
        }
    }
    streams(arena, &mut all);
    sinks(arena, &mut all);
    backlog_readers(arena, &mut all);
    all.extend(arena.plan.has(Feature::Traces).then_some(Worker::Traces));
    all
}

fn seq(arena: &Arena, all: &mut Vec<Worker>) {
    let below = &arena.plan.below;
    let places = arena.grid.in_cluster("a");
    for (number, qos) in [0, 1, 1, 2, 2, 1].into_iter().enumerate() {
        let version = if number % 2 == 0 { Version::V5 } else { Version::V311 };
        let mut publisher =
            Publisher::new(&format!("seq-p{number}"), version, qos, &places, number);
        publisher.topic(&format!("{below}seq/{number}"));
        // Two of the publishers use a persistent session and resend unacknowledged messages.
        publisher.persistent = number % 3 == 1;
        publisher.pace = Duration::from_millis(120);
        all.push(Worker::Publisher(Box::new(publisher)));
    }
    // `+/+` matches the topics of the other light workloads too. Heavy ones have more levels.
    let filters: [(&str, u8); 4] = [("seq/+", 2), ("+/+", 2), ("seq/3", 2), ("seq/#", 2)];
    for (number, (filter, qos)) in filters.into_iter().enumerate() {
        let version = if number % 2 == 0 { Version::V311 } else { Version::V5 };
        let name = format!("seq-s{number}");
        let filter = format!("{below}{filter}");
        let mut subscriber = Subscriber::new(&name, version, (&filter, qos), &places, number);
        subscriber.moves = arena.plan.moves && number < 3;
        subscriber.rests = number < 3;
        all.push(Worker::Subscriber(Box::new(subscriber)));
    }
}

fn retained(arena: &Arena, all: &mut Vec<Worker>) {
    let places = arena.grid.in_cluster("a");
    for number in 0..2 {
        let name = format!("retained-p{number}");
        let mut publisher = Publisher::new(&name, Version::V5, 1, &places, number);
        for topic in 0..4 {
            publisher.topic(&format!("r/{topic}"));
        }
        publisher.retain = true;
        publisher.pace = Duration::from_millis(300);
        all.push(Worker::Publisher(Box::new(publisher)));
    }
    // Its node gathers these readings. They end with the faults, so that none may outlast the
    // acknowledged writes to the two topics that it shares.
    let mut sensor = Publisher::new("sensor-p0", Version::V5, 0, &places, 2);
    for topic in ["r/0", "r/1", "r/readings"] {
        sensor.topic(topic);
    }
    (sensor.retain, sensor.is_heavy) = (true, true);
    sensor.pace = Duration::from_millis(60);
    all.push(Worker::Publisher(Box::new(sensor)));
}

fn shared(arena: &Arena, all: &mut Vec<Worker>) {
    let below = &arena.plan.below;
    let filter = format!("$share/g/{below}shared/#");
    let places = arena.grid.in_cluster("a");
    for number in 0..3 {
        let name = format!("shared-s{number}");
        let subscriber = Subscriber::new(&name, Version::V5, (&filter, 1), &places, number);
        all.push(Worker::Subscriber(Box::new(subscriber)));
    }
    let mut publisher = Publisher::new("shared-p0", Version::V5, 1, &places, 1);
    publisher.topic(&format!("{below}shared/1"));
    publisher.pace = Duration::from_millis(150);
    all.push(Worker::Publisher(Box::new(publisher)));
}

fn link(arena: &Arena, all: &mut Vec<Worker>) {
    let filter = format!("{}x/#", arena.plan.below);
    for cluster in ["a", "b"] {
        let places = arena.grid.in_cluster(cluster);
        for (number, qos) in [1, 2, 0].into_iter().enumerate() {
            let name = format!("link-{cluster}-p{number}");
            let mut publisher = Publisher::new(&name, Version::V5, qos, &places, number);
            publisher.topic(&format!("{}x/{cluster}{number}", arena.plan.below));
            publisher.pace = Duration::from_millis(200);
            // Use two thirds of a cap, so that any backlog reaches it. Classes bring their own.
            if arena.plan.has(Feature::Cap) && !arena.plan.has(Feature::Classes) && qos == 1 {
                publisher.padding = 4_000;
            }
            all.push(Worker::Publisher(Box::new(publisher)));
        }
        let name = format!("link-{cluster}-s0");
        let subscriber = Subscriber::new(&name, Version::V5, (&filter, 2), &places, 1);
        all.push(Worker::Subscriber(Box::new(subscriber)));
    }
    if arena.plan.injects(&Fault::Remote { what: RemoteFault::RefusesOne }) {
        let mut publisher =
            Publisher::new("refused-p0", Version::V5, 1, &arena.grid.in_cluster("a"), 0);
        publisher.topic("y/refused/0");
        publisher.pace = Duration::from_secs(1);
        all.push(Worker::Publisher(Box::new(publisher)));
    }
}

/// A subscriber of `Write` messages, on the first node of `cluster`.
fn watcher(arena: &Arena, name: &str, cluster: &str, filter: &str) -> Box<Subscriber> {
    let (places, options) = (arena.grid.in_cluster(cluster), 1 | RETAIN_AS_PUBLISHED);
    let mut subscriber = Subscriber::new(name, Version::V5, (filter, options), &places, 0);
    subscriber.records = Op::Seen;
    Box::new(subscriber)
}

fn devices(arena: &Arena, all: &mut Vec<Worker>) {
    all.extend((0..device::count(&arena.plan)).map(Worker::Device));
    if arena.plan.has(Feature::Region) {
        all.extend((0..mover::COUNT).map(Worker::Mover));
    }
    for cluster in ["a", "b"].into_iter().filter(|it| !arena.grid.in_cluster(it).is_empty()) {
        let name = format!("watcher-{cluster}");
        all.push(Worker::Subscriber(watcher(arena, &name, cluster, DEVICE_FILTER)));
    }
}

fn streams(arena: &Arena, all: &mut Vec<Worker>) {
    let places = arena.grid.in_cluster("a");
    for number in 0..arena.plan.streams {
        let (version, qos) = ([Version::V5, Version::V311][number / 2 % 2], 1 + number as u8 % 2);
        let (name, topic) = (format!("stream-p{number}"), format!("stream/{number}/data"));
        let mut publisher = Publisher::new(&name, version, qos, &places, number);
        publisher.topic(&topic);
        (publisher.persistent, publisher.is_heavy) = (true, true);
        publisher.pace = Duration::from_millis(50);
        all.push(Worker::Publisher(Box::new(publisher)));
        let subscriber = |kind: &str, first| {
            let name = format!("stream-{kind}{number}");
            Box::new(Subscriber::new(&name, version, (&topic, 2), &places, first))
        };
        let mut absent = subscriber("away", number + 2);
        absent.is_away = |arena| !arena.healed();
        all.extend([subscriber("s", number + 1), absent].map(Worker::Subscriber));
    }
}

fn sinks(arena: &Arena, all: &mut Vec<Worker>) {
    if arena.plan.sinks().next().is_none() {
        return;
    }
    let places = arena.grid.in_cluster("a");
    let publisher = |number: usize, size: &str, first| {
        let mut publisher =
            Publisher::new(&format!("sink-p{number}"), Version::V5, 1, &places, first);
        publisher.topic(&format!("sink/{size}/{number}"));
        Box::new(publisher)
    };
    all.push(Worker::Http);
    all.extend((0..3).map(|number| Worker::Publisher(publisher(number, "small", number))));
    if arena.plan.has(Feature::LargeMessages) {
        let mut large = publisher(3, "large", 0);
        (large.padding, large.is_heavy) = (250_000, true);
        large.pace = Duration::from_millis(400);
        large.surge_pace = Some(Duration::from_millis(25));
        all.push(Worker::Publisher(large));
    }
}

fn backlog_readers(arena: &Arena, all: &mut Vec<Worker>) {
    if arena.plan.has(Feature::Classes) {
        all.push(Worker::Subscriber(watcher(arena, "classes-s0", "b", "y/class/#")));
    }
    if arena.plan.faults().any(|fault| matches!(fault, Fault::Backlog { .. })) {
        for number in 0..CONSUMERS {
            let (name, filter) = (format!("backlog-s{number}"), format!("backlog/{number}/#"));
            let mut consumer = watcher(arena, &name, "a", &filter);
            consumer.is_away = Arena::consumers_away;
            all.push(Worker::Subscriber(consumer));
        }
    }
}
