//! The `xret` benchmark: how retained publishes and new subscriptions slow each other down, since
//! both go through the Raft log.

use std::time::{Duration, Instant};

use anyhow::bail;

use super::names;
use super::subscribe::SubscribeLoop;
use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::Fleet;
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::wire::{self, Packet, Version};

const PUBLISHERS: usize = 30;
/// Unacknowledged messages per publisher.
const WINDOW: usize = 10;
/// The number of topics that each publisher cycles through.
const TOPICS: usize = 100;
const SUBSCRIBERS: usize = 3;
const LIMIT: Duration = Duration::from_secs(60);

/// The first `PUBLISHERS` connections write retained messages while the others subscribe.
struct Writing {
    version: Version,
    payload: Vec<u8>,
    sent: Vec<usize>,
    open: usize,
    acknowledged: usize,
    end: Instant,
    subscribing: SubscribeLoop,
}

impl Writing {
    fn write(&mut self, net: &mut Outputs<'_>, publisher: usize) {
        let number = self.sent[publisher];
        self.sent[publisher] += 1;
        self.open += 1;
        let topic = format!("kept/{publisher}/{}", number % TOPICS);
        let id = (number % usize::from(u16::MAX) + 1) as u16;
        wire::publish(net.out(publisher), self.version, &topic, (1, true), id, &self.payload);
    }
}

impl Scenario for Writing {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        if index >= PUBLISHERS {
            return self.subscribing.on_packet(net, index, packet);
        }
        let Packet::Ack { kind: 4, .. } = packet else {
            bail!("{packet:?} for a publisher");
        };
        self.open -= 1;
        self.acknowledged += 1;
        if Instant::now() < self.end {
            self.write(net, index);
        }
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        if self.sent[0] == 0 {
            for publisher in (0..PUBLISHERS).flat_map(|p| [p; WINDOW]) {
                self.write(net, publisher);
            }
        }
        self.subscribing.on_tick(net, now);
    }

    fn done(&self) -> bool {
        Instant::now() >= self.end && self.open == 0 && self.subscribing.done()
    }
}

pub(super) fn run(binary: &str, version: Version, length: Duration) -> anyhow::Result<Numbers> {
    let fleet = Fleet::start(binary, "bench", 3)?;
    let mut net = Net::new()?;
    net.connect(&fleet.mqtt(), version, &names("p", PUBLISHERS), 90, false)?;
    net.connect(&fleet.mqtt(), version, &names("s", SUBSCRIBERS), 90, false)?;
    let (start, cpu) = (Instant::now(), fleet.cpu()?);
    let mut writing = Writing {
        version,
        payload: vec![b'x'; 1_024],
        sent: vec![0; PUBLISHERS],
        open: 0,
        acknowledged: 0,
        end: start + length,
        subscribing: SubscribeLoop::new(version, PUBLISHERS, SUBSCRIBERS, length)?,
    };
    net.run(&mut writing, length + LIMIT)?;
    let (took, cpu) = (start.elapsed(), fleet.cpu()?.saturating_sub(cpu));
    let count = writing.acknowledged as f64;
    Ok(vec![
        ("writes/s", count / took.as_secs_f64()),
        ("SUBACK p50 ms", writing.subscribing.milliseconds(0.5)),
        ("SUBACK p99 ms", writing.subscribing.milliseconds(0.99)),
        ("CPU µs each, all nodes", cpu.as_secs_f64() * 1e6 / count),
    ])
}
