//! Workloads for traffic classes. `lwanalarm` measures the latency of an urgent message while many
//! others are buffered. `llatest` counts how many of a million updates are sent by a class that
//! keeps only the latest message per topic.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use serde_json::json;

use crate::clients::FILTER;
use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::{Fleet, SETTLE, eventually};
use crate::proxy::{Cut, Proxy};
use crate::report::Numbers;
use crate::scenario::{Probing, Subscribing};
use crate::slow_line::{Transport, link};
use crate::wan::{Line, Wan};
use crate::wire::{self, Packet, Version};

pub(crate) const WORKLOADS: [&str; 2] = ["lwanalarm", "llatest"];

/// The emulated network path: 20 kB/s with a round trip of 600 ms.
const LINE: Line = Line { kbit_per_s: Some(160), round_trip_ms: 600, loss_one_in: None };
const BACKLOG: (usize, usize) = (100_000, 1_000);
const UPDATES: (usize, usize) = (1_000_000, 100);
const TOPICS: usize = 1_000;
const ALARM: &str = "bench/alarm";
/// The publisher's in-flight limit, which is below the broker's Receive Maximum.
const UNACKNOWLEDGED_MAX: usize = 500;
/// Connection indices of the publisher and the subscriber.
const PUBLISHER: usize = 0;
const SUBSCRIBER: usize = 1;

pub(crate) fn run(
    workload: &str,
    transport: &Transport,
    version: Version,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let (Transport::ClusterLink(binary) | Transport::MqttLinkOut(binary)) = transport else {
        bail!("{} has no classes", transport.name());
    };
    match workload {
        "lwanalarm" => alarms(binary, transport, version, length),
        _ => latest(binary, transport, version),
    }
}

fn alarms(
    binary: &str,
    transport: &Transport,
    version: Version,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let ocean = Wan::start(LINE)?;
    let a = Fleet::start_at(binary, "bench-a", 1, ocean.near)?;
    let b = Fleet::start_at(binary, "bench-b", 1, ocean.far)?;
    let classes = json!([{ "name": "alarms", "topics": [ALARM], "priority": 9 }]);
    link(transport, (&a, &b), &b.mqtt(), json!({ "classes": classes }))?;
    let (mut net, mut traffic) = (clients(&a, &b, version)?, Traffic::new(version, BACKLOG.1));
    net.run(traffic.more(BACKLOG.0), 5 * SETTLE)?;
    let (start, before) = (Instant::now(), traffic.arrived);
    (traffic.next_alarm, traffic.end) = (Some(start), start + length);
    net.run(&mut traffic, length + SETTLE)?;
    let kb_per_s =
        ((traffic.arrived - before) * BACKLOG.1) as f64 / 1e3 / start.elapsed().as_secs_f64();
    let mut took: Vec<_> = traffic.alarms.iter().filter_map(|(_, took)| *took).collect();
    took.sort_unstable();
    let ms = |at: usize| took.get(at).map_or(f64::NAN, |took| took.as_secs_f64() * 1e3);
    Ok(vec![
        ("slowest alarm ms", ms(took.len().saturating_sub(1))),
        ("median ms", ms(took.len() / 2)),
        ("alarms", took.len() as f64),
        ("backlog kB/s", kb_per_s),
    ])
}

fn latest(binary: &str, transport: &Transport, version: Version) -> anyhow::Result<Numbers> {
    let (a, b) = crate::pair::fleets(binary, 1)?;
    let proxy = Proxy::start(b.mqtt()[0])?;
    let classes = json!([{ "name": "state", "topics": [FILTER], "latest": true }]);
    link(transport, (&a, &b), &[proxy.address], json!({ "classes": classes }))?;
    let (mut net, mut traffic) = (clients(&a, &b, version)?, Traffic::new(version, UPDATES.1));
    proxy.cut(Cut::Closed);
    let mut most = 0;
    for _ in 0..UPDATES.0 / 2_000 {
        net.run(traffic.more(2_000), SETTLE)?;
        most = most.max(a.link_file_bytes());
    }
    proxy.heal();
    eventually(SETTLE, || {
        traffic.end = Instant::now() + Duration::from_secs(1);
        net.run(&mut traffic, SETTLE)?;
        ensure!(a.link_metrics(b.name)?["buffer"]["messages"] == 0, "the buffer does not drain");
        Ok(())
    })?;
    traffic.end = Instant::now() + Duration::from_secs(1);
    net.run(&mut traffic, SETTLE)?;
    Ok(vec![("messages crossed", traffic.arrived as f64), ("most MB on disk", most as f64 / 1e6)])
}

/// Connects a publisher to `a` and a subscriber to `b`, and waits until messages get through.
fn clients(a: &Fleet, b: &Fleet, version: Version) -> anyhow::Result<Net> {
    let mut net = Net::new()?;
    net.connect(&a.mqtt(), version, &["bench-p".to_owned()], 1, false)?;
    net.connect(&b.mqtt(), version, &["bench-s".to_owned()], 1, false)?;
    net.run(&mut Subscribing::new(version, SUBSCRIBER, vec![vec![FILTER.to_owned()]], 1), SETTLE)?;
    let mut probing = Probing::new(version, vec!["bench/0".to_owned()], 1, 1);
    probing.first_subscriber = SUBSCRIBER;
    net.run(&mut probing, SETTLE)?;
    net.tick_every(Duration::from_millis(1))?;
    Ok(net)
}

/// Publishes random payloads on random topics, and optionally urgent messages (alarms) at random
/// intervals.
struct Traffic {
    version: Version,
    payload: Vec<u8>,
    unsent: usize,
    sent: usize,
    unacknowledged: usize,
    arrived: usize,
    next_alarm: Option<Instant>,
    /// For each alarm, its publish time and, once it has arrived, its latency.
    alarms: Vec<(Instant, Option<Duration>)>,
    end: Instant,
}

impl Traffic {
    fn new(version: Version, bytes: usize) -> Self {
        let (unsent, sent, unacknowledged, arrived, next_alarm, alarms) = Default::default();
        let (payload, end) = (vec![0; bytes], Instant::now());
        Self { version, payload, unsent, sent, unacknowledged, arrived, next_alarm, alarms, end }
    }

    fn more(&mut self, count: usize) -> &mut Self {
        self.unsent += count;
        self
    }

    fn next_id(&mut self) -> u16 {
        (self.sent, self.unacknowledged) = (self.sent + 1, self.unacknowledged + 1);
        (self.sent % usize::from(u16::MAX)) as u16 + 1
    }
}

impl Scenario for Traffic {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        match packet {
            Packet::Publish { id, payload, .. } => {
                wire::ack(net.out(index), 4, id);
                self.arrived += usize::from(payload.len() == self.payload.len());
                let number = payload.strip_prefix(b"alarm").and_then(|rest| rest.first_chunk());
                if let Some((at, took)) =
                    number.and_then(|it| self.alarms.get_mut(usize::from_be_bytes(*it)))
                {
                    took.get_or_insert(at.elapsed());
                }
            }
            Packet::Ack { kind: 4, .. } => {
                self.unacknowledged = self.unacknowledged.saturating_sub(1)
            }
            other => bail!("unexpected packet {other:?} on connection {index}"),
        }
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        while self.unsent > 0 && self.unacknowledged < UNACKNOWLEDGED_MAX {
            rand::fill(&mut self.payload[..]);
            let (topic, id) = (format!("bench/{}", rand::random_range(0..TOPICS)), self.next_id());
            wire::publish(net.out(PUBLISHER), self.version, &topic, (1, false), id, &self.payload);
            self.unsent -= 1;
        }
        if self.next_alarm.is_some_and(|at| at <= now && now < self.end) {
            let (payload, id) =
                ([&b"alarm"[..], &self.alarms.len().to_be_bytes()].concat(), self.next_id());
            wire::publish(net.out(PUBLISHER), self.version, ALARM, (1, false), id, &payload);
            self.alarms.push((now, None));
            self.next_alarm = Some(now + Duration::from_millis(rand::random_range(100..900)));
        }
    }

    fn done(&self) -> bool {
        self.unsent + self.unacknowledged == 0
            && Instant::now() >= self.end
            && self.alarms.iter().all(|(_, took)| took.is_some())
    }
}
