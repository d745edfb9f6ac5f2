//! Protection against noisy clients: bans, rate limits and back-pressure (docs/noisy-clients.md).

mod bans;
mod floods;
mod rates;

use anyhow::{Result, bail, ensure};
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::{Node, WAIT_TIMEOUT, eventually};

fn connack(node: &Node, connect: &Connect) -> Result<u8> {
    match Client::try_connect(node.mqtt_port(), connect)?.1 {
        Packet::ConnAck { code, .. } => Ok(code),
        other => bail!("{other:?}"),
    }
}

fn metric_reaches(node: &Node, name: &str, least: f64) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let value = node.metric(name)?;
        ensure!(value >= least, "{name} is {value}");
        Ok(())
    })
}
