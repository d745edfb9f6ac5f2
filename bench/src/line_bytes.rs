//! The benchmark workloads `ljson`, `lbacklog` and `lrandom`. They measure the TCP payload bytes,
//! in both directions, per QoS 1 message sent over a link.

use std::time::{Duration, Instant};

use anyhow::bail;
use rand::random_range;

use crate::clients::FILTER;
use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::SETTLE;
use crate::pair::{Pair, Setup};
use crate::proxy::Cut;
use crate::report::Numbers;
use crate::scenario::{Probing, Subscribing};
use crate::wire::{self, Packet, Version};

pub(crate) const WORKLOADS: [&str; 3] = ["ljson", "lbacklog", "lrandom"];

const PUBLISHERS: usize = 10;
const TOPICS: usize = 200;
const BACKLOG: usize = 10_000;

pub(crate) fn run(
    workload: &str,
    setup: &Setup,
    version: Version,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let (pair, mut net) = (Pair::start(setup, FILTER, true)?, Net::new()?);
    let names: Vec<_> = (0..PUBLISHERS).map(|number| format!("gateway-{number}")).collect();
    net.connect(&pair.from, version, &names, PUBLISHERS, false)?;
    net.connect(&pair.to, version, &["reader".to_owned()], 1, false)?;
    net.run(&mut Subscribing::new(version, PUBLISHERS, vec![vec![FILTER.to_owned()]], 1), SETTLE)?;
    let mut probing = Probing::new(version, vec!["bench/probe".to_owned()], 1, 1);
    probing.first_subscriber = PUBLISHERS;
    net.run(&mut probing, SETTLE)?;
    net.tick_every(Duration::from_millis(1))?;
    let mut readings = Readings::new(version, workload == "lrandom");
    // Warm up by publishing on the topics before measuring, to resemble a long-running link.
    net.run(readings.more(TOPICS, 200.0), SETTLE)?;
    let per_s = if workload == "ljson" { 20.0 } else { 1_000.0 };
    let count =
        if workload == "lbacklog" { BACKLOG } else { (per_s * length.as_secs_f64()) as usize };
    let before = pair.link_bytes();
    if workload == "lbacklog" {
        pair.proxies[0].cut(Cut::Closed);
        readings.waits_for_arrival = false;
        net.run(readings.more(count, 2_000.0), SETTLE)?;
        std::thread::sleep(Duration::from_secs(1));
        pair.proxies[0].heal();
        readings.waits_for_arrival = true;
        net.run(&mut readings, SETTLE)?;
    } else {
        net.run(readings.more(count, per_s), length + SETTLE)?;
    }
    Ok(vec![("bytes each", (pair.link_bytes() - before) as f64 / count as f64)])
}

/// Publishes sensor readings on randomly chosen topics. Each topic belongs to one publisher.
struct Readings {
    version: Version,
    is_random: bool,
    waits_for_arrival: bool,
    next_at: Instant,
    pause: Duration,
    count: usize,
    sent: usize,
    acknowledged: usize,
    arrived: usize,
    timestamp_ms: u64,
}

impl Readings {
    fn new(version: Version, is_random: bool) -> Self {
        let (pause, count, sent, acknowledged, arrived) = Default::default();
        let (next_at, timestamp_ms) = (Instant::now(), 1_800_000_000_000);
        Self {
            version,
            is_random,
            waits_for_arrival: true,
            next_at,
            pause,
            count,
            sent,
            acknowledged,
            arrived,
            timestamp_ms,
        }
    }

    fn more(&mut self, count: usize, per_s: f64) -> &mut Self {
        (self.next_at, self.pause) = (Instant::now(), Duration::from_secs_f64(1.0 / per_s));
        self.count += count;
        self
    }

    fn payload(&mut self) -> Vec<u8> {
        if self.is_random {
            return rand::random::<[u8; 64]>().into();
        }
        self.timestamp_ms += random_range(1..100);
        let around = |mean: f64, spread: f64| {
            mean + spread * (random_range(-1.0..1.0) + random_range(-1.0..1.0))
        };
        let (temperature, humidity, pressure) =
            (around(21.0, 2.5), around(45.0, 6.0), around(1_013.0, 4.0));
        let (ts, battery) = (self.timestamp_ms, random_range(60..=100));
        let status = if random_range(0..20) == 0 { "warning" } else { "ok" };
        format!(r#"{{"ts":{ts},"temperature":{temperature:.2},"humidity":{humidity:.1},"pressure":{pressure:.1},"battery":{battery},"status":"{status}"}}"#).into()
    }
}

impl Scenario for Readings {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        match packet {
            Packet::Publish { id, payload, .. } => {
                wire::ack(net.out(index), 4, id);
                // Count only sensor readings. Shorter payloads are probes from the setup phase.
                self.arrived += usize::from(payload.len() >= 64);
            }
            Packet::Ack { kind: 4, .. } => self.acknowledged = self.sent.min(self.acknowledged + 1),
            other => bail!("unexpected packet {other:?} on connection {index}"),
        }
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        while self.sent < self.count && self.next_at <= now {
            let (sensor, payload) = (random_range(0..TOPICS), self.payload());
            let (line, id) = (sensor % PUBLISHERS, (self.sent % usize::from(u16::MAX)) as u16 + 1);
            let topic = format!("bench/17/line/{line}/sensor/{sensor}/state");
            wire::publish(net.out(line), self.version, &topic, (1, false), id, &payload);
            (self.sent, self.next_at) = (self.sent + 1, self.next_at + self.pause);
        }
    }

    fn done(&self) -> bool {
        self.count <= if self.waits_for_arrival { self.arrived } else { self.acknowledged }
    }
}
