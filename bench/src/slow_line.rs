//! The workloads `lwan20k`, `lwan256k` and `lwan10m`: how fast a link transfers many queued
//! messages over a slow line, compared with one plain TCP connection.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use serde_json::json;

use crate::broker::{Broker, Recipe, WINDOW};
use crate::clients::FILTER;
use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::{Fleet, SETTLE};
use crate::report::Numbers;
use crate::scenario::{Probing, Subscribing};
use crate::wan::{self, Line, Wan};
use crate::wire::{self, Packet, Version};

const PUBLISHERS: usize = 10;
const PAYLOAD_BYTES: usize = 1_000;
/// The maximum number of unacknowledged messages of all publishers together.
const UNACKNOWLEDGED_MAX: usize = 200;
/// A transfer is aborted after this multiple of the time that it would take at the raw line rate.
const TIME_FACTOR_MAX: u32 = 3;
/// The default of mosquitto's `max_inflight_messages`.
const MOSQUITTO_WINDOW: u16 = 20;

/// How the messages cross the slow line, from the publishers' (near) side to the subscriber's (far)
/// side.
#[derive(Debug, Clone)]
pub(crate) enum Transport {
    ClusterLink(String),
    /// An MQTT link that is configured on the publishers' broker and publishes to the subscriber's.
    MqttLinkOut(String),
    /// An MQTT link that is configured on the subscriber's broker and subscribes at the
    /// publishers'.
    MqttLinkIn(String),
    Bridge {
        window: u16,
    },
    Tcp,
}

impl Transport {
    /// All transports. Plain TCP is last, because the last row is the baseline for the ratios.
    pub(crate) fn all(binary: &str, with_mosquitto: bool) -> Vec<Self> {
        let ours = [Self::ClusterLink, Self::MqttLinkOut, Self::MqttLinkIn];
        let bridges = [MOSQUITTO_WINDOW, WINDOW].map(|window| Self::Bridge { window });
        let bridges = bridges.into_iter().filter(|_| with_mosquitto);
        ours.map(|link| link(binary.to_owned()))
            .into_iter()
            .chain(bridges)
            .chain([Self::Tcp])
            .collect()
    }

    pub(crate) fn name(&self) -> String {
        match self {
            Self::ClusterLink(_) => "cluster link".to_owned(),
            Self::MqttLinkOut(_) => "MQTT link, sending".to_owned(),
            Self::MqttLinkIn(_) => "MQTT link, receiving".to_owned(),
            Self::Bridge { window } => format!("mosquitto bridge, {window} in flight"),
            Self::Tcp => "plain TCP".to_owned(),
        }
    }
}

/// The line parameters of a slow-line workload, or `None` for any other workload.
pub(crate) fn line(workload: &str) -> Option<Line> {
    let (kbit_per_s, round_trip_ms, loss_one_in) = match workload {
        "lwan20k" => (20, 1_500, None),
        "lwan256k" => (256, 600, Some(100)),
        "lwan10m" => (10_000, 100, None),
        _ => return None,
    };
    Some(Line { kbit_per_s: Some(kbit_per_s), round_trip_ms, loss_one_in })
}

/// Measures the transfer of as much data as the line could carry in the time `length` if there were
/// no protocol overhead.
pub(crate) fn run(
    line: Line,
    transport: &Transport,
    version: Version,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let bytes = f64::from(line.kbit_per_s.context("a rate")?) * 125.0 * length.as_secs_f64();
    let count = (bytes as usize).div_ceil(PAYLOAD_BYTES);
    let ocean = Wan::start(line)?;
    let (near, far) = (ocean.near, ocean.far);
    let transfer = |from, to| messages((from, to), version, count, length * TIME_FACTOR_MAX);
    let transfer = match transport {
        Transport::Tcp => tcp(far, count)?,
        Transport::Bridge { window } => {
            let recipe = || Recipe::mosquitto_with("mosquitto", *window);
            let remote = Broker::start_at(&recipe(), far)?;
            // Give the bridge a keep-alive of 60 s, which is mosquitto's default.
            let local = Broker::start_at(&recipe().bridged(FILTER, remote.address, 60), near)?;
            transfer(local.address, remote.address)?
        }
        Transport::ClusterLink(binary)
        | Transport::MqttLinkOut(binary)
        | Transport::MqttLinkIn(binary) => {
            let a = Fleet::start_at(binary, "bench-a", 1, near)?;
            let b = Fleet::start_at(binary, "bench-b", 1, far)?;
            link(
                transport,
                (&a, &b),
                &b.mqtt(),
                json!({ "buffer": { "replay_rate": "infinity" } }),
            )?;
            transfer(a.mqtt()[0], b.mqtt()[0])?
        }
    };
    let bits = (transfer.arrived * PAYLOAD_BYTES * 8) as f64;
    Ok(vec![
        ("payload kbit/s", bits / 1e3 / transfer.took.as_secs_f64()),
        ("arrived %", transfer.arrived as f64 * 100.0 / count as f64),
        ("reconnects", transfer.reconnects as f64),
    ])
}

/// Links `a` to `b`, whose nodes are reached at `servers`. `settings` are added to the link on `a`.
pub(crate) fn link(
    transport: &Transport,
    (a, b): (&Fleet, &Fleet),
    servers: &[SocketAddr],
    mut settings: serde_json::Value,
) -> anyhow::Result<()> {
    settings["topics"] = json!([]);
    match transport {
        Transport::MqttLinkOut(_) => {
            (settings["protocol"], settings["send"]) = (json!("mqtt"), json!([FILTER]));
            a.link_with(b.name, servers, settings)?;
            a.runs(b.name)
        }
        Transport::MqttLinkIn(_) => {
            b.link_with(a.name, &a.mqtt(), json!({ "protocol": "mqtt", "topics": [FILTER] }))?;
            b.runs(a.name)
        }
        _ => {
            a.link_with(b.name, servers, settings)?;
            b.link(a.name, &a.mqtt(), &[FILTER])?;
            a.runs(b.name).and_then(|()| b.runs(a.name))
        }
    }
}

struct Transfer {
    arrived: usize,
    took: Duration,
    reconnects: u64,
}

fn tcp(far: IpAddr, count: usize) -> anyhow::Result<Transfer> {
    let listener = wan::in_netns(far, || TcpListener::bind((far, 0)))??;
    let mut stream = TcpStream::connect(listener.local_addr()?)?;
    let (mut incoming, _) = listener.accept()?;
    let (start, mut bytes) = (Instant::now(), vec![0; count * PAYLOAD_BYTES]);
    let sent = bytes.clone();
    let writer = std::thread::spawn(move || stream.write_all(&sent));
    incoming.read_exact(&mut bytes)?;
    let took = start.elapsed();
    writer.join().ok().context("the writer has panicked")??;
    Ok(Transfer { arrived: count, took, reconnects: 0 })
}

fn messages(
    (from, to): (SocketAddr, SocketAddr),
    version: Version,
    count: usize,
    limit: Duration,
) -> anyhow::Result<Transfer> {
    let mut net = Net::new()?;
    let names: Vec<_> = (0..PUBLISHERS).map(|number| format!("bench-p{number}")).collect();
    net.connect(&[from], version, &names, PUBLISHERS, false)?;
    net.connect(&[to], version, &["bench-s".to_owned()], 1, false)?;
    net.run(&mut Subscribing::new(version, PUBLISHERS, vec![vec![FILTER.to_owned()]], 1), SETTLE)?;
    // Send probe messages until one reaches the subscriber. Use only one publisher, because probes
    // from all ten would congest the slow line.
    let mut probing = Probing::new(version, vec![topic(0)], 1, 1);
    probing.first_subscriber = PUBLISHERS;
    net.run(&mut probing, SETTLE)?;
    net.tick_every(Duration::from_millis(10))?;
    net.run(&mut Settling { received_at: Instant::now() }, SETTLE)?;

    let (start, opened) = (Instant::now(), Wan::connections_opened()?);
    let mut backlog = Backlog {
        version,
        end: start + limit,
        sent: 0,
        unacknowledged: 0,
        has_arrived: vec![false; count],
        arrived: 0,
    };
    net.run(&mut backlog, limit * 2)?;
    let (took, reconnects) = (start.elapsed(), Wan::connections_opened()? - opened);
    Ok(Transfer { arrived: backlog.arrived, took, reconnects })
}

fn topic(publisher: usize) -> String {
    format!("bench/{publisher}")
}

/// Discards leftover probe messages, which tested the route before the measurement. Ends after 3 s
/// without one.
struct Settling {
    received_at: Instant,
}

impl Scenario for Settling {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        if let Packet::Publish { id, .. } = packet {
            wire::ack(net.out(index), 4, id);
            self.received_at = Instant::now();
        }
        Ok(())
    }

    fn done(&self) -> bool {
        self.received_at.elapsed() > Duration::from_secs(3)
    }
}

/// Publishes all messages as fast as the publishers' broker accepts them, and counts those that
/// reach the subscriber across the line.
struct Backlog {
    version: Version,
    end: Instant,
    sent: usize,
    unacknowledged: usize,
    has_arrived: Vec<bool>,
    arrived: usize,
}

impl Scenario for Backlog {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        match packet {
            Packet::Publish { id, payload, .. } => {
                wire::ack(net.out(index), 4, id);
                let number = payload.first_chunk().filter(|_| payload.len() == PAYLOAD_BYTES);
                let number = number.map(|bytes| usize::from_be_bytes(*bytes));
                if let Some(has_arrived) = number.and_then(|it| self.has_arrived.get_mut(it)) {
                    self.arrived += usize::from(!std::mem::replace(has_arrived, true));
                }
            }
            Packet::Ack { kind: 4, .. } => self.unacknowledged -= 1,
            other => bail!("unexpected packet {other:?} on connection {index}"),
        }
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, _: Instant) {
        while self.sent < self.has_arrived.len() && self.unacknowledged < UNACKNOWLEDGED_MAX {
            let publisher = self.sent % PUBLISHERS;
            let id = (self.sent / PUBLISHERS % usize::from(u16::MAX)) as u16 + 1;
            // Use a random payload, so that compression gains nothing.
            let mut payload = [0; PAYLOAD_BYTES];
            rand::fill(&mut payload);
            payload[..8].copy_from_slice(&self.sent.to_be_bytes());
            let (out, topic) = (net.out(publisher), topic(publisher));
            wire::publish(out, self.version, &topic, (1, false), id, &payload);
            (self.sent, self.unacknowledged) = (self.sent + 1, self.unacknowledged + 1);
        }
    }

    fn done(&self) -> bool {
        self.arrived == self.has_arrived.len() || Instant::now() >= self.end
    }
}
