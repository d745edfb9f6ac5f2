//! Cluster links with `region` settings: copied logins, one connection and a true status.

mod connections;
mod fleet;
mod invitation;
mod logins;
mod pair;
mod plain_links;
mod scale;
mod source;
mod stand_in;

use anyhow::{Result, bail, ensure};
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::links::link_becomes;
use cluster_tests::harness::users::PASSWORD;
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

const BAD_LOGIN: u8 = 0x86;
const SESSION_TAKEN_OVER: u8 = 0x8E;

/// The `region` section with both keys.
fn both_keys() -> Value {
    json!({ "clients": ["truck-"], "logins_from": "us" })
}

/// The CONNECT of an imported user, whose name is also its client ID.
fn login(name: &str) -> Connect {
    Connect::new(name).login(name, PASSWORD)
}

fn connect(at: &Cluster, connect: &Connect) -> Result<Client> {
    Ok(Client::connect(at.nodes[0].mqtt_port(), connect)?.0)
}

fn connack(at: &Cluster, connect: &Connect) -> Result<u8> {
    match Client::try_connect(at.nodes[0].mqtt_port(), connect)?.1 {
        Packet::ConnAck { code, .. } => Ok(code),
        other => bail!("expected a CONNACK, got {other:?}"),
    }
}

/// Waits until `connect` is answered with the reason code `wanted`.
fn connack_becomes(at: &Cluster, connect: &Connect, wanted: u8) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let code = connack(at, connect)?;
        ensure!(code == wanted, "{} got {code:#04x}, not {wanted:#04x}", connect.client_id);
        Ok(())
    })
}

/// Waits until a GET of `path` has `status`, and its body contains `part`.
fn shows(at: &Cluster, path: &str, status: u16, part: &str) -> Result<()> {
    eventually(WAIT_TIMEOUT, || at.nodes[0].rest().get(path)?.expect_text(status, part))
}

fn has_warning(link: &Value, code: &str) -> bool {
    link["warnings"].as_array().is_some_and(|all| all.iter().any(|it| it["code"] == code))
}

/// Waits until `link` has the warning `code`, and returns the link.
fn warns(at: &Cluster, link: &str, code: &str) -> Result<Value> {
    link_becomes(at, link, |link| has_warning(link, code))
}

/// Waits until the other region has answered all that `link` had to send, and returns its
/// `region_status`.
fn active(at: &Cluster, link: &str) -> Result<Value> {
    let is_active = |link: &Value| {
        let status = &link["region_status"];
        link["status"] == "running" && status["state"] == "active" && status["pending"] == 0
    };
    Ok(link_becomes(at, link, is_active)?["region_status"].take())
}
