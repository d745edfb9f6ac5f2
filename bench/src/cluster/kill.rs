//! The xkill workload: publishes numbered messages while a node is killed and restarted, and checks
//! their delivery. The xlost and xdrain workloads use the same load.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::names;
use super::returning::Reconnecting;
use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::Fleet;
use crate::report::Numbers;
use crate::scenario::Subscribing;
use crate::wire::{self, Packet, Version};

/// The number of publishers. Each has one subscriber.
const PAIRS: usize = 20;
const RATE: f64 = 1_000.0;
/// How long to publish before and after the node is killed.
const BEFORE: Duration = Duration::from_secs(3);
const AFTER: Duration = Duration::from_secs(10);
/// After this long without a delivery, no more messages are expected.
const SILENCE: Duration = Duration::from_secs(10);
const LIMIT: Duration = Duration::from_secs(120);

/// The messages from one publisher to its subscriber, numbered from 0.
#[derive(Default)]
struct Stream {
    /// Whether the publisher got a PUBACK, by message number.
    acknowledged: Vec<bool>,
    /// How often each message was delivered, by message number.
    arrived: Vec<u32>,
    /// The packet IDs of unacknowledged messages, by message number.
    open: BTreeMap<usize, u16>,
    last_arrival: Option<Instant>,
    longest_pause: Duration,
}

impl Stream {
    fn missing(&self) -> usize {
        let pairs = self.acknowledged.iter().zip(&self.arrived);
        pairs.filter(|(acknowledged, copies)| **acknowledged && **copies == 0).count()
    }

    fn repeated(&self) -> usize {
        self.arrived.iter().map(|copies| copies.saturating_sub(1) as usize).sum()
    }
}

/// The clients of the node-kill benchmark (xkill). Connections `0..PAIRS` publish, and the next
/// `PAIRS` connections subscribe.
struct KillLoad {
    version: Version,
    clients: Reconnecting,
    streams: Vec<Stream>,
    start: Instant,
    sent: u64,
    /// The time at which publishing stops.
    end: Instant,
    last_arrival: Instant,
    /// The longest delay between a message's scheduled send time and its PUBACK.
    longest_wait: Duration,
    /// If set, the run continues until every acknowledged message has arrived, or deliveries stop
    /// for `SILENCE`.
    settles: bool,
}

impl KillLoad {
    fn send(&mut self, net: &mut Outputs<'_>) {
        let publisher = usize::try_from(self.sent).unwrap_or(0) % PAIRS;
        let stream = &mut self.streams[publisher];
        let number = stream.arrived.len();
        let id = (number % usize::from(u16::MAX) + 1) as u16;
        stream.arrived.push(0);
        stream.acknowledged.push(false);
        stream.open.insert(number, id);
        if self.clients.is_connected(publisher) {
            write(net, self.version, publisher, number, id, false);
        }
        self.sent += 1;
    }

    fn on_arrival(&mut self, stream: usize, payload: &[u8]) -> anyhow::Result<()> {
        let number = payload.first_chunk().context("received a message that no publisher sent")?;
        let stream = &mut self.streams[stream];
        let number = usize::try_from(u64::from_be_bytes(*number))?;
        *stream.arrived.get_mut(number).context("received an unsent message number")? += 1;
        let now = Instant::now();
        let pause = stream.last_arrival.map_or(Duration::ZERO, |last| now - last);
        stream.longest_pause = stream.longest_pause.max(pause);
        stream.last_arrival = Some(now);
        self.last_arrival = now;
        Ok(())
    }

    fn sum(&self, of: impl Fn(&Stream) -> usize) -> f64 {
        self.streams.iter().map(of).sum::<usize>() as f64
    }
}

fn write(
    net: &mut Outputs<'_>,
    version: Version,
    publisher: usize,
    number: usize,
    id: u16,
    again: bool,
) {
    let mut payload = [b'x'; 64];
    payload[..8].copy_from_slice(&(number as u64).to_be_bytes());
    let out = net.out(publisher);
    let begin = out.len();
    wire::publish(out, version, &topic(publisher), (1, false), id, &payload);
    // Set the DUP flag on a retransmission [MQTT-3.3.1-1].
    out[begin] |= u8::from(again) << 3;
}

fn topic(publisher: usize) -> String {
    format!("bench/{publisher}")
}

impl Scenario for KillLoad {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        match packet {
            Packet::Publish { qos, id, payload } => {
                if qos == 1 {
                    wire::ack(net.out(index), 4, id);
                }
                self.on_arrival(index - PAIRS, payload)?;
            }
            Packet::Ack { kind: 4, id, .. } => {
                let stream = &mut self.streams[index];
                // The message number is the packet ID minus 1, as no publisher sends enough to
                // wrap.
                let number = usize::from(id) - 1;
                if stream.open.remove(&number).is_some() {
                    stream.acknowledged[number] = true;
                    let due = self.start
                        + Duration::from_secs_f64((number * PAIRS + index) as f64 / RATE);
                    self.longest_wait = self.longest_wait.max(due.elapsed());
                }
            }
            Packet::Connack { code } => {
                if self.clients.on_connack(index, code) && index < PAIRS {
                    for (number, id) in &self.streams[index].open {
                        write(net, self.version, index, *number, *id, true);
                    }
                }
            }
            // Ignore a DISCONNECT; `on_close` handles the close that follows.
            Packet::Other(_) => {}
            other => bail!("unexpected packet {other:?} on connection {index}"),
        }
        Ok(())
    }

    fn on_close(&mut self, net: &mut Outputs<'_>, index: usize) -> anyhow::Result<()> {
        self.clients.on_close(net, index);
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        self.clients.on_tick(net, now);
        while now < self.end && self.start + Duration::from_secs_f64(self.sent as f64 / RATE) <= now
        {
            self.send(net);
        }
    }

    fn done(&self) -> bool {
        let whole = |stream: &Stream| stream.open.is_empty() && stream.missing() == 0;
        Instant::now() >= self.end
            && (!self.settles
                || self.clients.all_connected() && self.streams.iter().all(whole)
                || self.last_arrival.elapsed() > SILENCE)
    }
}

/// Connects all clients, and runs the load for the period before the fault.
fn begin(servers: Vec<SocketAddr>, version: Version) -> anyhow::Result<(Net, KillLoad)> {
    let mut net = Net::new()?;
    let names = [names("p", PAIRS), names("s", PAIRS)].concat();
    net.connect(&servers, version, &names, 90, true)?;
    let filters = (0..PAIRS).map(|pair| vec![topic(pair)]).collect();
    net.run(&mut Subscribing::new(version, PAIRS, filters, 1), LIMIT)?;
    net.tick_every(Duration::from_secs_f64(1.0 / RATE))?;
    let start = Instant::now();
    let mut load = KillLoad {
        version,
        clients: Reconnecting::new(version, servers, names, true)?,
        streams: (0..PAIRS).map(|_| Stream::default()).collect(),
        start,
        sent: 0,
        end: start + BEFORE,
        last_arrival: start,
        settles: false,
        longest_wait: Duration::ZERO,
    };
    net.run(&mut load, LIMIT)?;

    Ok((net, load))
}

/// Runs the publishers and subscribers against the given brokers, which need not be SpanMQ, while
/// `fault` runs in another thread. The fault is not undone afterwards.
pub(super) fn during(
    servers: Vec<SocketAddr>,
    version: Version,
    fault: impl FnOnce() -> anyhow::Result<()> + Send,
) -> anyhow::Result<Numbers> {
    let (mut net, mut load) = begin(servers, version)?;
    let least = Instant::now() + AFTER;
    load.longest_wait = Duration::ZERO;
    std::thread::scope(|scope| {
        let fault = scope.spawn(fault);
        while !fault.is_finished() {
            load.end = Instant::now() + Duration::from_secs(1);
            net.run(&mut load, LIMIT)?;
        }
        (load.end, load.settles) = (least.max(Instant::now() + BEFORE), true);
        net.run(&mut load, LIMIT)?;
        fault.join().map_err(|_| anyhow::anyhow!("the fault panicked"))?
    })?;
    Ok(vec![
        ("slowest PUBACK ms", load.longest_wait.as_secs_f64() * 1e3),
        ("clients back s", load.clients.times.max() as f64 / 1e6),
        ("lost", load.sum(Stream::missing)),
        ("never acknowledged", load.sum(|stream| stream.open.len())),
        ("repeated", load.sum(Stream::repeated)),
        ("published", load.sent as f64),
    ])
}

/// Runs xkill. Kills the leader if `leads` is set, and otherwise a follower.
pub(super) fn run(binary: &str, version: Version, leads: bool) -> anyhow::Result<Numbers> {
    let mut fleet = Fleet::start(binary, "bench", 3)?;
    let (mut net, mut load) = begin(fleet.mqtt(), version)?;
    let leader = fleet.leader(0)?;
    let victim = if leads { leader } else { (leader + 1) % 3 };
    fleet.kill(victim);
    let elected = fleet.next_leader((victim + 1) % 3, victim);
    load.end = Instant::now() + AFTER;
    load.settles = true;
    net.run(&mut load, LIMIT)?;
    let elected = elected
        .join()
        .map_err(|_| anyhow::anyhow!("the thread that polls for a leader panicked"))?;
    let (missing, back) = (load.sum(Stream::missing), load.clients.times.max());
    let pause = load.streams.iter().map(|stream| stream.longest_pause).max().unwrap_or_default();

    fleet.restart(binary, victim)?;
    load.last_arrival = Instant::now();
    net.run(&mut load, LIMIT)?;
    let elected = if leads { elected?.as_secs_f64() } else { f64::NAN };
    Ok(vec![
        ("clients back s", back as f64 / 1e6),
        ("new leader s", elected),
        ("longest pause of a subscriber s", pause.as_secs_f64()),
        ("missing until it is back", missing),
        ("lost", load.sum(Stream::missing)),
        ("repeated", load.sum(Stream::repeated)),
        ("published", load.sent as f64),
    ])
}
