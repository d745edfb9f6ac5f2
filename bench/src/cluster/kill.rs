//! xkill: numbered messages while a node is killed, and when it is back. xlost and xdrain use the same load.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::names;
use super::returning::Returning;
use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::Fleet;
use crate::report::Numbers;
use crate::scenario::Subscribing;
use crate::wire::{self, Packet, Version};

/// Publishers, and as many subscribers: each of one publisher.
const PAIRS: usize = 20;
const RATE: f64 = 1_000.0;
/// Publishing before the death and after it.
const BEFORE: Duration = Duration::from_secs(3);
const AFTER: Duration = Duration::from_secs(10);
/// Silence of so long means that nothing more comes.
const SILENCE: Duration = Duration::from_secs(10);
const LIMIT: Duration = Duration::from_secs(120);

/// One publisher's messages, numbered from 0, to its subscriber.
#[derive(Default)]
struct Lane {
    /// By number: acknowledged to the publisher.
    acknowledged: Vec<bool>,
    /// By number: copies that arrived.
    arrived: Vec<u32>,
    /// By number: packet id of what has no PUBACK yet.
    open: BTreeMap<usize, u16>,
    last_arrival: Option<Instant>,
    longest_pause: Duration,
}

impl Lane {
    fn missing(&self) -> usize {
        let pairs = self.acknowledged.iter().zip(&self.arrived);
        pairs.filter(|(acknowledged, copies)| **acknowledged && **copies == 0).count()
    }

    fn repeated(&self) -> usize {
        self.arrived.iter().map(|copies| copies.saturating_sub(1) as usize).sum()
    }
}

/// Connections `0..PAIRS` publish, as many after them subscribe.
struct Killing {
    version: Version,
    clients: Returning,
    lanes: Vec<Lane>,
    start: Instant,
    sent: u64,
    /// Publishing ends.
    end: Instant,
    last_arrival: Instant,
    /// The longest time from when a message was due to its PUBACK.
    longest_wait: Duration,
    /// All that is acknowledged has to arrive, too, unless nothing comes any more.
    settles: bool,
}

impl Killing {
    fn send(&mut self, net: &mut Outputs<'_>) {
        let publisher = usize::try_from(self.sent).unwrap_or(0) % PAIRS;
        let lane = &mut self.lanes[publisher];
        let number = lane.arrived.len();
        let id = (number % usize::from(u16::MAX) + 1) as u16;
        lane.arrived.push(0);
        lane.acknowledged.push(false);
        lane.open.insert(number, id);
        if self.clients.is_connected(publisher) {
            write(net, self.version, publisher, number, id, false);
        }
        self.sent += 1;
    }

    fn on_arrival(&mut self, lane: usize, payload: &[u8]) -> anyhow::Result<()> {
        let number = payload.first_chunk().context("a message that nobody sent")?;
        let lane = &mut self.lanes[lane];
        let number = usize::try_from(u64::from_be_bytes(*number))?;
        *lane.arrived.get_mut(number).context("a number that nobody sent")? += 1;
        let now = Instant::now();
        let pause = lane.last_arrival.map_or(Duration::ZERO, |last| now - last);
        lane.longest_pause = lane.longest_pause.max(pause);
        lane.last_arrival = Some(now);
        self.last_arrival = now;
        Ok(())
    }

    fn sum(&self, of: impl Fn(&Lane) -> usize) -> f64 {
        self.lanes.iter().map(of).sum::<usize>() as f64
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
    // DUP [MQTT-3.3.1-1].
    out[begin] |= u8::from(again) << 3;
}

fn topic(publisher: usize) -> String {
    format!("bench/{publisher}")
}

impl Scenario for Killing {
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
            Packet::Ack { kind: 4, id } => {
                let lane = &mut self.lanes[index];
                // Ids come again after 65,535 messages, which no publisher sends here.
                let number = usize::from(id) - 1;
                if lane.open.remove(&number).is_some() {
                    lane.acknowledged[number] = true;
                    let due = self.start
                        + Duration::from_secs_f64((number * PAIRS + index) as f64 / RATE);
                    self.longest_wait = self.longest_wait.max(due.elapsed());
                }
            }
            Packet::Connack { code } => {
                if self.clients.on_connack(index, code) && index < PAIRS {
                    for (number, id) in &self.lanes[index].open {
                        write(net, self.version, index, *number, *id, true);
                    }
                }
            }
            // DISCONNECT; the end of the connection follows.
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
        let whole = |lane: &Lane| lane.open.is_empty() && lane.missing() == 0;
        Instant::now() >= self.end
            && (!self.settles
                || self.clients.all_connected() && self.lanes.iter().all(whole)
                || self.last_arrival.elapsed() > SILENCE)
    }
}

/// Connects all clients, and publishes for a while.
fn begin(servers: Vec<SocketAddr>, version: Version) -> anyhow::Result<(Net, Killing)> {
    let mut net = Net::new()?;
    let names = [names("p", PAIRS), names("s", PAIRS)].concat();
    net.connect(&servers, version, &names, 90, true)?;
    let filters = (0..PAIRS).map(|pair| vec![topic(pair)]).collect();
    net.run(&mut Subscribing::new(version, PAIRS, filters, 1), LIMIT)?;
    net.tick_every(Duration::from_secs_f64(1.0 / RATE))?;
    let start = Instant::now();
    let mut killing = Killing {
        version,
        clients: Returning::new(version, servers, names, true)?,
        lanes: (0..PAIRS).map(|_| Lane::default()).collect(),
        start,
        sent: 0,
        end: start + BEFORE,
        last_arrival: start,
        settles: false,
        longest_wait: Duration::ZERO,
    };
    net.run(&mut killing, LIMIT)?;

    Ok((net, killing))
}

/// The load on any brokers while `fault` happens, which is never mended.
pub(super) fn during(
    servers: Vec<SocketAddr>,
    version: Version,
    fault: impl FnOnce() -> anyhow::Result<()> + Send,
) -> anyhow::Result<Numbers> {
    let (mut net, mut killing) = begin(servers, version)?;
    let least = Instant::now() + AFTER;
    killing.longest_wait = Duration::ZERO;
    std::thread::scope(|scope| {
        let fault = scope.spawn(fault);
        while !fault.is_finished() {
            killing.end = Instant::now() + Duration::from_secs(1);
            net.run(&mut killing, LIMIT)?;
        }
        (killing.end, killing.settles) = (least.max(Instant::now() + BEFORE), true);
        net.run(&mut killing, LIMIT)?;
        fault.join().map_err(|_| anyhow::anyhow!("the fault panicked"))?
    })?;
    Ok(vec![
        ("slowest PUBACK ms", killing.longest_wait.as_secs_f64() * 1e3),
        ("clients back s", killing.clients.times.max() as f64 / 1e6),
        ("lost", killing.sum(Lane::missing)),
        ("never acknowledged", killing.sum(|lane| lane.open.len())),
        ("repeated", killing.sum(Lane::repeated)),
        ("published", killing.sent as f64),
    ])
}

/// Kills the leader, or a follower.
pub(super) fn run(binary: &str, version: Version, leads: bool) -> anyhow::Result<Numbers> {
    let mut fleet = Fleet::start(binary, "bench", 3)?;
    let (mut net, mut killing) = begin(fleet.mqtt(), version)?;
    let leader = fleet.leader(0)?;
    let victim = if leads { leader } else { (leader + 1) % 3 };
    fleet.kill(victim);
    let elected = fleet.next_leader((victim + 1) % 3, victim);
    killing.end = Instant::now() + AFTER;
    killing.settles = true;
    net.run(&mut killing, LIMIT)?;
    let elected =
        elected.join().map_err(|_| anyhow::anyhow!("the watch of the leader panicked"))?;
    let (missing, back) = (killing.sum(Lane::missing), killing.clients.times.max());
    let pause = killing.lanes.iter().map(|lane| lane.longest_pause).max().unwrap_or_default();

    fleet.restart(binary, victim)?;
    killing.last_arrival = Instant::now();
    net.run(&mut killing, LIMIT)?;
    let elected = if leads { elected?.as_secs_f64() } else { f64::NAN };
    Ok(vec![
        ("clients back s", back as f64 / 1e6),
        ("new leader s", elected),
        ("longest pause of a subscriber s", pause.as_secs_f64()),
        ("missing until it is back", missing),
        ("lost", killing.sum(Lane::missing)),
        ("repeated", killing.sum(Lane::repeated)),
        ("published", killing.sent as f64),
    ])
}
