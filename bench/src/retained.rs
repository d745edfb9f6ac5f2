//! ret: stores retained messages, then reads them back with a new subscriber.

use std::time::{Duration, Instant};

use anyhow::bail;

use crate::broker::Broker;
use crate::event_loop::{Outputs, Scenario};
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::wire::{self, Packet, Version};

const MESSAGES: usize = 10_000;
const LIMIT: Duration = Duration::from_secs(60);

/// How many publishers store the retained messages, and how many messages each keeps in flight.
#[derive(Clone, Copy)]
pub(crate) struct Publishers {
    count: usize,
    /// Messages in flight per publisher.
    window: usize,
}

/// Many devices, each of which waits for a PUBACK before it sends its next message.
pub(crate) const DEVICES: Publishers = Publishers { count: 100, window: 1 };
/// A single client that stores all messages.
pub(crate) const LOADER: Publishers = Publishers { count: 1, window: 100 };
/// Like `DEVICES`, but with 1,000 messages in flight in total, so that more of them share a disk
/// sync. `LOADER_1K` does the same for `LOADER`.
pub(crate) const DEVICES_1K: Publishers = Publishers { count: 1_000, window: 1 };
pub(crate) const LOADER_1K: Publishers = Publishers { count: 1, window: 1_000 };

/// The benchmark's scenario: the publishers store retained messages, then one more connection
/// subscribes and reads them all.
struct StoreAndRead {
    version: Version,
    publishers: Publishers,
    /// The number of messages that each publisher has sent.
    sent: Vec<usize>,
    stored: usize,
    read: usize,
    phase: Phase,
}

#[derive(PartialEq, Eq)]
enum Phase {
    Storing,
    Subscribing,
    Reading,
}

impl StoreAndRead {
    fn write(&mut self, net: &mut Outputs<'_>, publisher: usize) {
        let number = self.sent[publisher];
        if number < MESSAGES / self.publishers.count {
            self.sent[publisher] += 1;
            let topic = format!("bench/{publisher}/{number}");
            let id = (number + 1) as u16;
            wire::publish(net.out(publisher), self.version, &topic, (1, true), id, &[b'x'; 64]);
        }
    }
}

impl Scenario for StoreAndRead {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        match packet {
            Packet::Ack { kind: 4, .. } => {
                self.stored += 1;
                self.write(net, index);
            }
            Packet::Publish { .. } => self.read += 1,
            Packet::Suback { refused: false } => {}
            other => bail!("unexpected packet {other:?} on connection {index}"),
        }
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, _: Instant) {
        if self.sent[0] == 0 {
            let Publishers { count, window } = self.publishers;
            (0..count * window).for_each(|number| self.write(net, number % count));
        }
        if self.phase == Phase::Subscribing {
            self.phase = Phase::Reading;
            let all = ["#".to_owned()];
            wire::subscribe(net.out(self.publishers.count), self.version, 1, &all, 0);
        }
    }

    fn done(&self) -> bool {
        let count = if self.phase == Phase::Storing { self.stored } else { self.read };
        count == MESSAGES
    }
}

pub(crate) fn run(
    broker: &Broker,
    version: Version,
    publishers: Publishers,
) -> anyhow::Result<Numbers> {
    let mut net = broker.net()?;
    let names: Vec<String> =
        (0..=publishers.count).map(|number| format!("bench-{number}")).collect();
    net.connect(&[broker.address], version, &names, 90, false)?;
    let sent = vec![0; publishers.count];
    let mut scenario =
        StoreAndRead { version, publishers, sent, stored: 0, read: 0, phase: Phase::Storing };
    let (start, cpu) = (Instant::now(), broker.cpu()?);
    net.run(&mut scenario, LIMIT)?;
    let (stored, stored_cpu) = (start.elapsed(), broker.cpu()?);
    scenario.phase = Phase::Subscribing;
    net.run(&mut scenario, LIMIT)?;
    let read = start.elapsed().saturating_sub(stored);
    let all = MESSAGES as f64;
    let each = |time: Duration| time.as_secs_f64() * 1e6 / all;
    Ok(vec![
        ("replay, CPU µs each", each(broker.cpu()?.saturating_sub(stored_cpu))),
        ("replayed/s", all / read.as_secs_f64()),
        ("store, CPU µs each", each(stored_cpu.saturating_sub(cpu))),
        ("stored/s", all / stored.as_secs_f64()),
        ("memory MB", broker.memory()? as f64 / 1e6),
    ])
}
