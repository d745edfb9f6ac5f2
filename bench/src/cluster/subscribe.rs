//! The `xsub` benchmark: many clients send small SUBSCRIBE packets as fast as they can.

use std::time::{Duration, Instant};

use anyhow::bail;
use hdrhistogram::Histogram;

use super::names;
use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::Fleet;
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::wire::{self, Packet, Version};

/// The number of subscribing clients, each with one SUBSCRIBE in flight. 200 are needed to reach
/// the target of 20,000 subscriptions per second at the allowed SUBACK latency of 10 ms.
const CLIENTS: usize = 200;
const LIMIT: Duration = Duration::from_secs(60);

/// Connections `first..first + clients` each subscribe to a new filter as soon as their last SUBACK
/// arrives.
pub(super) struct SubscribeLoop {
    version: Version,
    first: usize,
    /// For each client, when its pending SUBSCRIBE was sent.
    sent_at: Vec<Option<Instant>>,
    end: Instant,
    started: bool,
    pub(super) done: usize,
    pub(super) times: Histogram<u64>,
}

impl SubscribeLoop {
    pub(super) fn new(
        version: Version,
        first: usize,
        clients: usize,
        length: Duration,
    ) -> anyhow::Result<Self> {
        let (end, times) = (Instant::now() + length, Histogram::new_with_max(60_000_000, 3)?);
        let sent_at = vec![None; clients];
        Ok(Self { version, first, sent_at, end, started: false, done: 0, times })
    }

    fn ask(&mut self, net: &mut Outputs<'_>, client: usize) {
        let filter = [format!("storm/{client}/{}", self.done)];
        self.sent_at[client] = Some(Instant::now());
        wire::subscribe(net.out(self.first + client), self.version, 1, &filter, 0);
    }

    pub(super) fn milliseconds(&self, quantile: f64) -> f64 {
        self.times.value_at_quantile(quantile) as f64 / 1e3
    }
}

impl Scenario for SubscribeLoop {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        let Packet::Suback { refused: false } = packet else {
            bail!("{packet:?} instead of a subscription");
        };
        let client = index - self.first;
        if let Some(sent_at) = self.sent_at[client].take() {
            self.times.saturating_record(sent_at.elapsed().as_micros() as u64);
            self.done += 1;
        }
        if Instant::now() < self.end {
            self.ask(net, client);
        }
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, _: Instant) {
        if !std::mem::replace(&mut self.started, true) {
            (0..self.sent_at.len()).for_each(|client| self.ask(net, client));
        }
    }

    fn done(&self) -> bool {
        self.started && self.sent_at.iter().all(Option::is_none)
    }
}

pub(super) fn run(binary: &str, version: Version, length: Duration) -> anyhow::Result<Numbers> {
    let fleet = Fleet::start(binary, "bench", 3)?;
    let mut net = Net::new()?;
    net.connect(&fleet.mqtt(), version, &names("s", CLIENTS), 90, false)?;
    let (start, cpu) = (Instant::now(), fleet.cpu()?);
    let mut subscribing = SubscribeLoop::new(version, 0, CLIENTS, length)?;
    net.run(&mut subscribing, length + LIMIT)?;
    let (took, cpu) = (start.elapsed(), fleet.cpu()?.saturating_sub(cpu));
    let answered = Instant::now();
    fleet.wait_for_routes(subscribing.done, LIMIT)?;
    let count = subscribing.done as f64;
    Ok(vec![
        ("CPU µs each", cpu.as_secs_f64() * 1e6 / count),
        ("subscriptions/s", count / took.as_secs_f64()),
        ("SUBACK p50 ms", subscribing.milliseconds(0.5)),
        ("SUBACK p99 ms", subscribing.milliseconds(0.99)),
        ("then on every node after ms", answered.elapsed().as_secs_f64() * 1e3),
    ])
}
