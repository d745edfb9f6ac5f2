//! xbacklog: nodes with little memory take a backlog of many times that size for offline sessions,
//! are killed and restarted, and deliver it to all clients at once.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};

use super::{Trial, memory, step};
use crate::cluster::returning::Reconnecting;
use crate::cluster::{names, offline};
use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::{Fleet, SETTLE};
use crate::report::Numbers;
use crate::wire::{self, Packet};

/// Messages for each session: just over 2 GiB for 10,000 sessions.
const EACH: usize = 53;
const PAYLOAD_BYTES: usize = 4 << 10;
/// The delivery fails if no message arrives for this long.
const SILENCE: Duration = Duration::from_secs(60);

pub(super) fn run(trial: &Trial<'_>) -> anyhow::Result<Vec<(String, Numbers)>> {
    let sizes = trial.options.backlog_nodes.iter().map(|nodes| run_with(trial, *nodes));
    Ok(sizes.collect::<anyhow::Result<Vec<_>>>()?.concat())
}

fn run_with(trial: &Trial<'_>, nodes: usize) -> anyhow::Result<Vec<(String, Numbers)>> {
    let megabytes = if nodes == 1 { 256 } else { 512 };
    let mut fleet = trial.start_limited(nodes, megabytes)?;
    let sessions = names("b", trial.options.backlog_sessions);
    let measured = |name: &str, fleet: &Fleet, time: Duration, mut numbers: Numbers| {
        numbers.push(("seconds", time.as_secs_f64()));
        numbers.extend(memory(fleet)?);
        anyhow::Ok(step(format!("xbacklog {nodes} × {megabytes}MB, {name}"), numbers))
    };
    offline::create(&fleet.mqtt(), trial.version, &sessions)?;
    fleet.wait_for_routes(sessions.len(), SETTLE)?;

    let start = Instant::now();
    offline::fill_with(&fleet.mqtt(), trial.version, &sessions, EACH, &payload)?;
    let total = sessions.len() * EACH;
    let filled = measured("fill", &fleet, start.elapsed(), vec![("acknowledged", total as f64)])?;

    let ready = fleet.time_to_ready(trial.binary)?;
    let start = Instant::now();
    // Reading the journals can take longer than one wait.
    if !(0..10).any(|_| fleet.wait_for_copies().is_ok()) {
        fleet.wait_for_copies()?;
    }
    let restarted = measured("restart", &fleet, ready + start.elapsed(), Vec::new())?;
    // Wait for rebalancing: a move disconnects clients, and `connect_into` fails on a disconnect.
    fleet.settle(Instant::now(), trial.quiet(), SETTLE * 5);

    let (start, mut net) = (Instant::now(), Net::new()?);
    let received = vec![[false; EACH]; sessions.len()];
    let clients = Reconnecting::new(trial.version, fleet.mqtt(), sessions.clone(), true)?;
    let mut draining =
        Draining { sessions: &sessions, clients, received, missing: total, duplicates: 0 };
    net.connect_into(&fleet.mqtt(), trial.version, &sessions, (90 * nodes, true), &mut draining)?;
    let mut progress = (draining.missing, Instant::now());
    while !draining.done() {
        net.tick(&mut draining, Duration::from_millis(100))?;
        if draining.missing < progress.0 {
            progress = (draining.missing, Instant::now());
        }
        ensure!(progress.1.elapsed() < SILENCE, "{} of {total} messages are missing", progress.0);
    }
    let counts = vec![("delivered", total as f64), ("duplicates", draining.duplicates as f64)];
    Ok(vec![filled, restarted, measured("drain", &fleet, start.elapsed(), counts)?])
}

/// A payload starts with its topic, and ends with its number in that topic.
fn payload(topic: &str, number: usize) -> Vec<u8> {
    let mut payload = offline::payload(topic, PAYLOAD_BYTES);
    payload[PAYLOAD_BYTES - 1] = number as u8;
    payload
}

struct Draining<'a> {
    sessions: &'a [String],
    /// A home that moves after the restart disconnects its clients.
    clients: Reconnecting,
    /// For each session, which of its messages have arrived.
    received: Vec<[bool; EACH]>,
    missing: usize,
    duplicates: usize,
}

impl Scenario for Draining<'_> {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        if let Packet::Connack { code } = packet {
            self.clients.on_connack(index, code);
            return Ok(());
        }
        let Packet::Publish { id, payload: got, .. } = packet else {
            bail!("unexpected {packet:?}")
        };
        let (session, number) = (&self.sessions[index], usize::from(*got.last().unwrap_or(&0)));
        ensure!(number < EACH && got == payload(session, number), "{session} got a wrong payload");
        match std::mem::replace(&mut self.received[index][number], true) {
            true => self.duplicates += 1,
            false => self.missing -= 1,
        }
        wire::ack(net.out(index), 4, id);
        Ok(())
    }

    fn on_close(&mut self, net: &mut Outputs<'_>, index: usize) -> anyhow::Result<()> {
        self.clients.on_close(net, index);
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        self.clients.on_tick(net, now);
    }

    fn done(&self) -> bool {
        self.missing == 0
    }
}
