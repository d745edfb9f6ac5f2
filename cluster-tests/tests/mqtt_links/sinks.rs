//! Links to HTTP and Kafka. The `cluster-tests sinks` scenario also covers an outage and the loss
//! of a node.

mod http;
mod influxdb;
mod kafka;
mod nginx;

use std::path::Path;

use cluster_tests::harness::links::{adds_up, change_link, metrics_become};
use cluster_tests::harness::on_node;
use cluster_tests::harness::receiver::{Receiver, response};

use crate::*;

/// Starts a single-node cluster with a link that sends `up/#`; `more` overrides fields. Does not
/// wait for the link to run.
fn sending(protocol: &str, server: &str, more: Value) -> Result<Cluster> {
    let site = single("site")?;
    let mut link = json!({ "name": HUB, "protocol": protocol, "server": server, "send": ["up/#"], "dead_letter_topic": "up/dead" });
    spanmq_link_protocol::config::merge(&mut link, &more);
    create_link(&site, &link)?;
    Ok(site)
}

/// Waits until the link is disconnected with this reason code and some advice.
fn fails_with(site: &Cluster, code: &str) -> Result<()> {
    let is_so =
        |link: &Value| link["reason"]["code"] == code && link["reason"]["advice"].is_string();
    link_becomes(site, HUB, |link| link["status"] == "disconnected" && is_so(link)).map(drop)
}

fn publish_numbers(site: &Cluster, numbers: impl IntoIterator<Item = usize>) -> Result<()> {
    let mut client = Client::simple(port(site), "counter")?;
    numbers
        .into_iter()
        .try_for_each(|number| client.publish("up/n", number.to_string().as_bytes(), 1).map(drop))
}

/// Waits until the link's buffer is empty and its `success` and `failed` counters have these
/// values.
fn settles(site: &Cluster, success: u64, failed: u64) -> Result<Value> {
    metrics_become(&site.nodes[0], HUB, |it| {
        let forwarding = &it["forwarding"];
        it["buffer"]["messages"] == 0
            && forwarding["success"] == success
            && forwarding["failed"] == failed
            && adds_up(it)
    })
}

fn dead_letter(reader: &mut Client) -> Result<Value> {
    Ok(serde_json::from_slice(&next(reader)?.payload)?)
}

/// Writes the certificates `ca`, `server` and `client`, and the keys of the last two, to `dir`.
/// Returns the `ssl` section of a link that uses them.
fn certificates(dir: &Path) -> Result<Value> {
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "test authority");
    let authority = rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate()?)?;
    std::fs::write(dir.join("ca"), authority.pem())?;
    for name in ["server", "client"] {
        let key = rcgen::KeyPair::generate()?;
        let certificate =
            rcgen::CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &authority)?;
        std::fs::write(dir.join(name), certificate.pem())?;
        std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem())?;
    }
    Ok(
        json!({ "enable": true, "cacertfile": dir.join("ca"), "certfile": dir.join("client"), "keyfile": dir.join("client.key") }),
    )
}
