//! Checks that a backlog does not stop clients that have nothing to do with it.

use std::time::Duration;

use anyhow::ensure;

use super::Act;
use crate::client::{Client, Connect};
use crate::harness::within;

/// How long the cluster may still need to recover from an earlier fault.
const SERVED_LIMIT: Duration = Duration::from_secs(15);
const MESSAGES: u8 = 5;

impl Act<'_> {
    /// Records whether a connected persistent session gets messages. Call it while the backlog is
    /// at its largest. Each attempt uses the next node, because an earlier fault may have ended one.
    pub(super) fn check_bystander(&self) {
        let (grid, name) = (&self.arena.grid, format!("bystander-{}", self.number));
        let (places, mut attempts) = (grid.in_cluster("a"), 0);
        let served = within(SERVED_LIMIT, || {
            attempts += 1;
            exchange(grid.mqtt_port(places[attempts % places.len()]), &name)
        });
        self.arena.recorder.recovered("a bystander of the backlog", &served);
    }
}

fn exchange(port: u16, name: &str) -> anyhow::Result<()> {
    let connect = Connect { resume: false, ..Connect::new(name).persistent() };
    let (mut client, _) = Client::connect(port, &connect)?;
    client.subscribe(name, 1)?;
    for number in 0..MESSAGES {
        let code = client.publish(name, &[number], 1)?;
        ensure!(code == 0, "its publish got {code:#x}");
        ensure!(client.payload()? == [number], "it lacks message {number}");
    }
    client.disconnect()?;
    // A clean start removes the session and its route.
    Client::simple(port, name)?.disconnect()
}
