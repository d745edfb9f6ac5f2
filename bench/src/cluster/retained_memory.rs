//! xretmem: what many large retained messages cost one node in memory and time.

use std::time::{Duration, Instant};

use anyhow::bail;

use super::names;
use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::Fleet;
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::wire::{self, Packet, Version};

const MESSAGES: usize = 300_000;
/// Unacknowledged messages of the publisher.
const WINDOW: usize = 500;
const LIMIT: Duration = Duration::from_secs(300);
/// Time for the node to finish a snapshot and to return freed memory.
const SETTLE: Duration = Duration::from_secs(5);

/// The first phase: one client (connection 0) publishes all retained messages.
struct Storing {
    version: Version,
    sent: usize,
    acknowledged: usize,
}

impl Storing {
    fn fill_window(&mut self, net: &mut Outputs<'_>) {
        while self.sent < MESSAGES.min(self.acknowledged + WINDOW) {
            let topic = format!("plant/{}/sensor/{}", self.sent / 100, self.sent % 100);
            let id = (self.sent % usize::from(u16::MAX) + 1) as u16;
            wire::publish(net.out(0), self.version, &topic, (1, true), id, &[b'x'; 1_024]);
            self.sent += 1;
        }
    }
}

impl Scenario for Storing {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        _: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        let Packet::Ack { kind: 4, .. } = packet else { bail!("{packet:?} for the publisher") };
        self.acknowledged += 1;
        self.fill_window(net);
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, _: Instant) {
        self.fill_window(net);
    }

    fn done(&self) -> bool {
        self.acknowledged == MESSAGES
    }
}

/// The second phase: one client (connection 0) subscribes and receives all retained messages.
struct Replaying {
    /// The MQTT version for the SUBSCRIBE; `None` once that packet has been sent.
    version: Option<Version>,
    received: usize,
}

impl Scenario for Replaying {
    fn on_packet(
        &mut self,
        _: &mut Outputs<'_>,
        _: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        self.received += usize::from(matches!(packet, Packet::Publish { .. }));
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, _: Instant) {
        if let Some(version) = self.version.take() {
            wire::subscribe(net.out(0), version, 1, &["plant/#".to_owned()], 0);
        }
    }

    fn done(&self) -> bool {
        self.received == MESSAGES
    }
}

pub(super) fn run(binary: &str, version: Version) -> anyhow::Result<Numbers> {
    let mut fleet = Fleet::start(binary, "bench", 1)?;
    let mut net = Net::new()?;
    net.connect(&fleet.mqtt(), version, &names("r", 1), 90, false)?;
    let rate = |start: Instant| MESSAGES as f64 / start.elapsed().as_secs_f64();
    let settled_mb = |fleet: &Fleet| {
        std::thread::sleep(SETTLE);
        fleet.memory().map(|bytes| bytes as f64 / 1e6)
    };
    let start = Instant::now();
    net.run(&mut Storing { version, sent: 0, acknowledged: 0 }, LIMIT)?;
    let (stored, memory) = (rate(start), settled_mb(&fleet)?);
    let start = Instant::now();
    net.run(&mut Replaying { version: Some(version), received: 0 }, LIMIT)?;
    let replayed = rate(start);
    let ready = fleet.time_to_ready(binary)?;
    Ok(vec![
        ("memory MB", memory),
        ("stored/s", stored),
        ("replayed/s", replayed),
        ("restart s", ready.as_secs_f64()),
        ("memory MB after it", settled_mb(&fleet)?),
    ])
}
