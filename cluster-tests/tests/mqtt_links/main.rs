//! Links with `protocol = mqtt` against real brokers, and links to HTTP and Kafka. Prefixes,
//! retained sync and transit are tested on both cluster links and MQTT links.

mod brokers;
mod budget;
mod compression;
mod device_state;
mod digests;
mod disabling;
mod file_edits;
mod following;
mod keep_alive;
mod limits;
mod metered;
mod one_id;
mod operating;
mod outages;
mod replays;
mod requests;
mod retained;
mod sending;
mod sinks;
mod slow_lines;
mod spread;
mod state_topic;
mod strict;
mod subscriptions;
mod transit;
mod transports;

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect, Received};
use cluster_tests::harness::links::{SETTLE, Setup, create_link, link_becomes, running};
use cluster_tests::harness::{Cluster, FaultProxy, eventually, tools};
use serde_json::{Value, json};

/// Name of the link in most tests.
const HUB: &str = "hub";

fn single(name: &str) -> Result<Cluster> {
    Setup::default().start(name, 1)
}

/// Starts a node of the latest release, if its program is available.
fn release(setup: &Setup, name: &str) -> Result<Option<Cluster>> {
    let Some(program) = tools::released("0.5.0")? else { return Ok(None) };
    let cluster = Setup { program: Some(program), ..setup.clone() }.start(name, 1)?;
    // It enables its features about a second after it forms. From then on it remembers deletions.
    eventually(SETTLE, || {
        retained::retain(port(&cluster), &["probe="])?;
        let mut reader = Client::simple(port(&cluster), "test:retained")?;
        reader.subscribe("probe", 0)?;
        ensure!(reader.payloads_until_silence()?.len() == 1, "no deletion is remembered");
        Ok(())
    })?;
    Ok(Some(cluster))
}

fn port(cluster: &Cluster) -> u16 {
    cluster.nodes[0].mqtt_port()
}

fn proxy(port: u16) -> Result<FaultProxy> {
    FaultProxy::start(([127, 0, 0, 1], port).into())
}

/// Request body for an MQTT link that receives `down/#` and sends `up/#`; `more` overrides fields.
fn body(port: u16, more: Value) -> Value {
    let server = format!("127.0.0.1:{port}");
    let mut body = json!({ "name": HUB, "protocol": "mqtt", "server": server, "topics": ["down/#"], "send": ["up/#"] });
    spanmq_link_protocol::config::merge(&mut body, &more);
    body
}

fn link(local: &Cluster, port: u16, more: Value) -> Result<()> {
    let made = create_link(local, &body(port, more))?;
    running(local, made["name"].as_str().unwrap_or_default())
}

/// Starts a single-node cluster with a running MQTT link to `port`.
fn site(port: u16, more: Value) -> Result<Cluster> {
    let site = single("site")?;
    link(&site, port, more)?;
    Ok(site)
}

fn client(port: u16) -> Result<Client> {
    Client::simple(port, &format!("c{}", rand::random::<u64>()))
}

fn listener(port: u16, filter: &str) -> Result<Client> {
    let mut client = client(port)?;
    client.subscribe(filter, 1)?;
    Ok(client)
}

/// Connects with a persistent session over MQTT 3.1.1, which every tested broker supports.
fn keeper(port: u16) -> Result<Client> {
    let connect = Connect { resume: true, ..Connect::new("keeper").v311() };
    eventually(SETTLE, || Ok(Client::connect(port, &connect)?.0))
}

fn publish(port: u16, topic: &str, payload: &str) -> Result<()> {
    ensure!(client(port)?.publish(topic, payload.as_bytes(), 1)? < 0x80);
    Ok(())
}

fn next(client: &mut Client) -> Result<Received> {
    let message = client.received()?;
    if message.qos == 1 {
        client.send_packet(0x40, &message.id.to_be_bytes())?;
    }
    Ok(message)
}

/// Checks that the next messages are exactly `expected`, each written as `topic=payload`.
fn expect_messages(client: &mut Client, expected: &[&str]) -> Result<()> {
    for expected in expected {
        let message = next(client)?;
        let heard = format!("{}={}", message.topic, String::from_utf8_lossy(&message.payload));
        ensure!(heard == *expected, "expected {expected}, received {heard:.100}");
    }
    Ok(())
}

fn subscribed(site: &Cluster, count: u64) -> Result<Value> {
    link_becomes(site, HUB, |link| {
        link["status"] == "running" && link["session"]["subscriptions"] == count
    })
}

fn warns(site: &Cluster, code: &str) -> Result<Value> {
    link_becomes(site, HUB, |link| {
        link["warnings"].as_array().is_some_and(|all| all.iter().any(|it| it["code"] == code))
    })
}

fn is_down(local: &Cluster, name: &str) -> Result<Value> {
    link_becomes(local, name, |link| link["status"] == "disconnected")
}

/// Waits until the link's session at a SpanMQ remote has exactly these filters.
fn has_filters(remote: &Cluster, client_id: &str, expected: &[&str]) -> Result<()> {
    eventually(SETTLE, || {
        let found = remote.nodes[0]
            .rest()
            .get(&format!("/clients/{client_id}/subscriptions"))?
            .expect(200)?;
        let mut filters: Vec<_> =
            found.as_array().into_iter().flatten().filter_map(|it| it["topic"].as_str()).collect();
        filters.sort_unstable();
        ensure!(filters == expected, "{found}");
        Ok(())
    })
}
