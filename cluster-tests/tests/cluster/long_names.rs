//! Long filters and topics whose total size exceeds the limit of one Raft entry.

use std::time::Duration;

use anyhow::ensure;
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually};

const SETTLE: Duration = Duration::from_secs(60);
const MESSAGE_EXPIRY: u8 = 0x02;
/// This many results of [`name`] total 9.6 MB, which exceeds the 8 MiB limit of a Raft entry.
const COUNT: u32 = 150;

fn name(number: u32) -> String {
    format!("{number}-{}", "x".repeat(64_000))
}

fn wait_for_gauge(node: &Node, gauge: &str, wanted: u32) -> anyhow::Result<()> {
    eventually(SETTLE, || {
        let value = node.metric(gauge)?;
        ensure!(value == f64::from(wanted), "{gauge} is {value}, not {wanted}");
        Ok(())
    })
}

#[test]
fn node_restarted_with_long_filters_accepts_new_subscriptions() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("long", 1)?;
    let node = &mut cluster.nodes[0];
    let keeper = Connect::new("keeper").persistent();
    let (mut client, _) = Client::connect(node.mqtt_port(), &keeper)?;
    (0..COUNT).try_for_each(|number| client.subscribe(&name(number), 1))?;
    client.disconnect()?;
    node.stop()?;
    node.start()?;

    let mut other = Client::simple(node.mqtt_port(), "other")?;
    eventually(SETTLE, || other.subscribe("short", 1))?;
    assert_eq!(other.publish(&name(COUNT - 1), b"kept", 1)?, 0);
    assert_eq!(Client::connect(node.mqtt_port(), &keeper)?.0.payload()?, b"kept");
    Ok(())
}

#[test]
fn others_are_still_served_after_a_client_with_very_long_filters_disconnects() -> anyhow::Result<()>
{
    let cluster = Cluster::start("long", 2)?;
    let (here, there) = (&cluster.nodes[0], &cluster.nodes[1]);
    let mut stays = Client::simple(here.mqtt_port(), "stays")?;
    let mut leaves = Client::simple(here.mqtt_port(), "leaves")?;
    for number in 0..COUNT {
        stays.subscribe(&name(number), 1)?;
        leaves.subscribe(&name(COUNT + number), 1)?;
    }
    leaves.disconnect()?;
    wait_for_gauge(there, "spanmq_routes", COUNT)?;

    stays.subscribe("short", 1)?;
    assert_eq!(Client::simple(there.mqtt_port(), "pub")?.publish("short", b"new", 1)?, 0);
    assert_eq!(stays.payload()?, b"new");
    Ok(())
}

#[test]
fn a_session_with_long_filters_keeps_its_routes_while_it_resumes() -> anyhow::Result<()> {
    let cluster = Cluster::start("long", 2)?;
    let (here, there) = (cluster.nodes[0].mqtt_port(), cluster.nodes[1].mqtt_port());
    let keeper = Connect::new("keeper").persistent();
    let (mut client, _) = Client::connect(here, &keeper)?;
    client.subscribe("short", 0)?;
    (0..40).try_for_each(|number| client.subscribe(&name(number), 0))?;
    let mut publisher = Client::simple(there, "pub")?;
    for round in 0..10 {
        client.disconnect()?;
        client = Client::connect(here, &keeper)?.0;
        for number in 0..50 {
            publisher.publish("short", &[round, number], 1)?;
            assert_eq!(client.payload()?, [round, number]);
        }
    }
    Ok(())
}

#[test]
fn a_node_that_dies_with_long_filters_does_not_stop_the_cluster() -> anyhow::Result<()> {
    // Enough long filters to exceed the maximum frame size between nodes.
    const KEPT: u32 = 2 * COUNT;
    let mut cluster = Cluster::start_with("long", 3, &NodeOptions::without_copies())?;
    let dying = cluster.nodes[2].mqtt_port();
    let (mut keeper, _) = Client::connect(dying, &Connect::new("keeper").persistent())?;
    (0..KEPT).try_for_each(|number| keeper.subscribe(&name(number), 1))?;
    let mut clean = Client::simple(dying, "clean")?;
    clean.subscribe("short", 1)?;
    wait_for_gauge(&cluster.nodes[0], "spanmq_routes", KEPT + 1)?;
    cluster.nodes[2].kill();

    wait_for_gauge(&cluster.nodes[0], "spanmq_routes", KEPT)?;
    eventually(SETTLE, || {
        Client::simple(cluster.nodes[1].mqtt_port(), "other")?.subscribe("new", 1)
    })
}

#[test]
fn retained_messages_with_long_topics_expire() -> anyhow::Result<()> {
    let clearing = |interval: &str| format!("retainer.msg_clear_interval = {interval}");
    let options = NodeOptions { config: Some(clearing("1h")), ..NodeOptions::default() };
    let mut cluster = Cluster::start_with("long", 1, &options)?;
    let node = &mut cluster.nodes[0];
    let mut client = Client::simple(node.mqtt_port(), "pub")?;
    for number in 0..COUNT {
        let expiry = [Property::Four(MESSAGE_EXPIRY, 1)];
        let id = client.send_publish(&name(number), b"m", 1, true, &expiry)?;
        assert!(client.finish_publish(id, 1)? < 0x80);
    }
    wait_for_gauge(node, "spanmq_retained_messages", COUNT)?;
    // Restart with a short clean-up interval, so that one clean-up has to delete all the expired
    // retained messages at once.
    node.stop()?;
    node.write_config(&clearing("2s"))?;
    node.start()?;
    wait_for_gauge(node, "spanmq_retained_messages", 0)
}
