//! HTTP and JWT logins, client events, and migration from other brokers, on real nodes and servers.

mod authorization;
mod deleted_users;
mod events;
mod file_warnings;
mod http;
mod import;
mod import_emqx;
mod import_files;
mod import_stays_closed;
pub(crate) mod jwt;
mod mosquitto;
mod moving;
mod passwords;
mod provisioning;
mod quirks;
mod revoked_users;
pub(crate) mod server;
mod setup_scripts;
mod strict_claims;

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually};
use nix::sys::signal::Signal;

fn start(size: usize, config: &str) -> Result<Cluster> {
    Cluster::start_with(
        "logins",
        size,
        &NodeOptions { config: Some(config.to_owned()), ..NodeOptions::default() },
    )
}

fn user(name: &str, password: &str) -> Connect {
    Connect::new(name).login(name, password)
}

fn connect(node: &Node, connect: &Connect) -> Result<Client> {
    Ok(Client::connect(node.mqtt_port(), connect)?.0)
}

fn connack(node: &Node, connect: &Connect) -> Result<u8> {
    match Client::try_connect(node.mqtt_port(), connect)?.1 {
        Packet::ConnAck { code, .. } => Ok(code),
        other => anyhow::bail!("{other:?}"),
    }
}

/// Checks that the login is refused with `code` and that `cause` is logged. The log is
/// rate-limited, so this retries until the line appears.
fn refused(node: &Node, connect: &Connect, code: u8, cause: &str) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        assert_eq!(connack(node, connect)?, code, "{cause}\n{}", node.log());
        ensure!(node.log().contains(cause), "{cause:?} is not in\n{}", node.log());
        Ok(())
    })
}

fn reports(node: &Node, path: &str, part: &str) -> Result<()> {
    eventually(WAIT_TIMEOUT, || node.rest().get(path)?.expect_text(200, part))
}

fn reload(node: &Node) -> Result<()> {
    let reloads = || node.log().matches("rules and users reloaded").count();
    let before = reloads();
    node.signal(Signal::SIGHUP)?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(reloads() > before, "{}", node.log());
        Ok(())
    })
}
