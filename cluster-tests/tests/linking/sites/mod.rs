//! A hub and the sites that it invites, with real nodes and TLS.

mod applications;
mod ceiling;
mod demand;
mod edits;
mod environment;
mod initial;
mod lifecycle;
mod lifetimes;
mod refusals;
mod rotation;
mod top;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::link_becomes;
use cluster_tests::harness::{Cluster, NodeOptions, Rest, WAIT_TIMEOUT, eventually, on_node};
use cluster_tests::sites::Hub;
use serde_json::{Value, json};

fn hub(size: usize) -> Result<Hub> {
    Hub::start(size, Ipv4Addr::LOCALHOST)
}

fn site() -> Result<Cluster> {
    let config = Some("dashboard.default_password = \"correct horse\"".to_owned());
    Cluster::start_with("plant", 1, &NodeOptions { config, ..NodeOptions::default() })
}

/// Logs in as admin. Retries, because a busy node may refuse the password check at first.
fn admin(at: &Cluster) -> Result<Rest> {
    eventually(WAIT_TIMEOUT, || at.nodes[0].rest().login("admin", "correct horse"))
}

fn backup(of: &Cluster) -> Result<Value> {
    admin(of)?.post("/backup/export", &json!({}))?.expect(200)
}

fn password(site: &Cluster) -> Result<String> {
    Ok(backup(site)?["links"][0]["password"].as_str().context("no password")?.to_owned())
}

/// Runs `spanmq link WORDS`, which must exit with `code` and print `part`.
fn link(at: &Cluster, words: &str, code: i32, part: &str) -> Result<()> {
    let words: Vec<_> = ["link"].into_iter().chain(words.split(' ')).collect();
    let (out, err) = on_node(&at.nodes[0], &words, code)?;
    anyhow::ensure!(out.contains(part) || err.contains(part), "no {part:?} in\n{out}\n{err}");
    Ok(())
}

fn accept(site: &Cluster, token: &str) -> Result<()> {
    link(site, &format!("accept {token}"), 0, "Link hub")
}

fn refused(site: &Cluster, token: &str, why: &str) -> Result<()> {
    link(site, &format!("accept {token}"), 1, why)
}

fn has_reason(site: &Cluster, code: &str) -> Result<()> {
    link_becomes(site, "hub", |link| link["reason"]["code"] == code).map(drop)
}

fn listed(hub: &Hub, status: &str) -> Result<Value> {
    eventually(WAIT_TIMEOUT, || {
        hub.sites(status)?.pop().with_context(|| format!("none is {status}"))
    })
}

fn routed(hub: &Hub, filter: &str) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        hub.cluster.nodes[0].rest().get("/routes")?.expect_text(200, filter)
    })
}

fn subscriber(at: &Cluster, filter: &str) -> Result<Client> {
    let mut client = Client::simple(at.nodes[0].mqtt_port(), "")?;
    client.subscribe(filter, 1)?;
    Ok(client)
}

/// Publishes a QoS 1 message whose payload is its topic.
fn publish(at: &Cluster, topic: &str) -> Result<()> {
    Client::simple(at.nodes[0].mqtt_port(), "")?.publish(topic, topic.as_bytes(), 1).map(drop)
}

/// A scaled-down run of the `cluster-tests sites` scenario.
#[test]
fn sites_lose_no_message_during_a_network_cut_and_a_hub_restart() -> Result<()> {
    cluster_tests::sites::run(3, Duration::from_secs(3), &|_| {}).map(drop)
}
