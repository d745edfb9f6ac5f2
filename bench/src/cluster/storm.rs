//! xstorm: all clients of a killed node reconnect to the other nodes at once.

use std::time::{Duration, Instant};

use super::names;
use super::returning::Reconnecting;
use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::Fleet;
use crate::report::Numbers;
use crate::wire::{Packet, Version};

const CLIENTS: usize = 10_000;
const LIMIT: Duration = Duration::from_secs(120);

struct Storm {
    clients: Reconnecting,
    refused: usize,
}

impl Scenario for Storm {
    fn on_packet(
        &mut self,
        _: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        if let Packet::Connack { code } = packet {
            self.refused += usize::from(!self.clients.on_connack(index, code));
        }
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
        self.clients.times.len() >= CLIENTS as u64 && self.clients.all_connected()
    }
}

pub(super) fn run(binary: &str, version: Version) -> anyhow::Result<Numbers> {
    let mut fleet = Fleet::start(binary, "bench", 3)?;
    let victim = (fleet.leader(0)? + 1) % 3;
    let mut servers = fleet.mqtt();
    let first = servers.remove(victim);
    let mut net = Net::new()?;
    let names = names("c", CLIENTS);
    net.connect(&[first], version, &names, 90, false)?;
    let mut storm =
        Storm { clients: Reconnecting::new(version, servers, names, false)?, refused: 0 };
    let others = |fleet: &Fleet| fleet.cpu_without(victim);
    let cpu = others(&fleet)?;
    fleet.kill(victim);
    let start = Instant::now();
    net.run(&mut storm, LIMIT)?;
    let took = start.elapsed().as_secs_f64();
    let cpu = others(&fleet)?.saturating_sub(cpu);
    let seconds = |quantile| storm.clients.times.value_at_quantile(quantile) as f64 / 1e6;
    Ok(vec![
        ("connects/s", CLIENTS as f64 / took),
        ("p50 s", seconds(0.5)),
        ("p99 s", seconds(0.99)),
        ("refused meanwhile", storm.refused as f64),
        ("CPU µs each", cpu.as_secs_f64() * 1e6 / CLIENTS as f64),
    ])
}
