//! `$SYS` topics and metrics describe nodes, whichever homes those serve.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cluster_tests::client::{Client, Connect, Received};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};

use crate::{offline_session, publish, with};

const VERSIONS: &str = "$SYS/brokers/+/version";

fn connect(node: &Node, name: &str) -> Result<Client> {
    let connect = Connect::new(name).persistent();
    Ok(eventually(WAIT_TIMEOUT, || Client::connect(node.mqtt_port(), &connect))?.0)
}

/// Reads messages, which must all come from `node`, up to one with the given retain flag.
fn expect_version(monitor: &mut Client, node: &Node, is_retained: bool) -> Result<()> {
    for _ in 0..1_000 {
        let message = monitor.received()?;
        ensure!(message.topic == VERSIONS.replace('+', &node.options.name), "{message:?}");
        if message.retain == is_retained {
            return Ok(());
        }
    }
    anyhow::bail!("no message has the retain flag {is_retained}")
}

#[test]
fn sys_monitor_keeps_the_topics_of_its_node_after_a_move() -> Result<()> {
    let options =
        with("session { home_size = 2, balance_delay = 1s }, sys_topics.sys_msg_interval = 1s");
    let mut cluster = Cluster::start_with("monitor", 1, &options)?;
    for number in 0..8 {
        connect(&cluster.nodes[0], &format!("m{number}"))?.subscribe(VERSIONS, 0)?;
    }
    cluster.add(&options)?;
    let (n1, n2) = (&cluster.nodes[0], &cluster.nodes[1]);
    let moved = eventually(WAIT_TIMEOUT, || {
        let all = n1.rest().get(&format!("/clients?node={}", n2.options.name))?.expect(200)?;
        let name = |at: usize| all["data"][at]["clientid"].as_str().map(str::to_owned);
        name(0).zip(name(1)).with_context(|| all.to_string())
    })?;
    // One client follows its session, and shows that the second node publishes in the meantime.
    let mut neighbour = connect(n2, &moved.0)?;
    neighbour.payloads_until_silence()?;
    expect_version(&mut neighbour, n2, false)?;
    let mut monitor = connect(n1, &moved.1)?;
    // Read what was queued, and then wait for new values.
    monitor.send_packet(0xc0, &[])?;
    while let Ok(message) = Received::try_from(monitor.answer(|_| true)?) {
        ensure!(message.topic.contains(&n1.options.name), "{message:?}");
    }
    for _ in 0..2 {
        expect_version(&mut monitor, n1, false)?;
        expect_version(&mut neighbour, n2, false)?;
    }
    monitor.subscribe(VERSIONS, 0)?;
    expect_version(&mut monitor, n1, true)
}

#[test]
fn single_node_counts_no_messages_from_or_to_peers() -> Result<()> {
    let cluster = Cluster::start_with("alone", 1, &with("session.home_size = 2"))?;
    let node = &cluster.nodes[0];
    for name in ["a", "b", "c", "d", "e"] {
        offline_session(node, name)?;
        publish(node, name, 0..3)?;
    }
    assert_eq!(node.metric("spanmq_messages_from_peers_total")?, 0.0);
    assert_eq!(node.metric("spanmq_messages_forwarded_total")?, 0.0);
    Ok(())
}

#[test]
fn homes_of_a_node_share_its_limit_of_log_lines() -> Result<()> {
    let mut cluster = Cluster::start_with("log", 1, &with("session.home_size = 2"))?;
    let node = &mut cluster.nodes[0];
    let clients = (0..40).map(|number| connect(node, &format!("c{number}")));
    let (mut clients, began) = (clients.collect::<Result<Vec<_>>>()?, Instant::now());
    for client in &mut clients {
        ensure!(client.publish("$SYS/denied", b"", 1)? == 0x87);
    }
    // Ten lines at once, and ten more each second.
    let allowed = 11 + began.elapsed().as_millis() / 100;
    node.stop()?;
    let lines = node.log().lines().filter(|line| line.contains("$SYS/denied")).count();
    ensure!((1..=allowed).contains(&(lines as u128)), "{lines} lines");
    Ok(())
}

#[test]
fn node_down_event_names_the_dead_node_for_a_client_of_a_further_home() -> Result<()> {
    let options = with("session { home_size = 2, balance = false }, cluster.lost_after = 2s");
    let mut cluster = Cluster::start_with("down", 3, &options)?;
    ["a", "b"].into_iter().try_for_each(|name| offline_session(&cluster.nodes[2], name))?;
    let _device = connect(&cluster.nodes[2], "device")?;
    let mut monitor = Client::simple(cluster.nodes[0].mqtt_port(), "monitor")?;
    monitor.subscribe("$SYS/brokers/+/clients/device/disconnected", 0)?;
    cluster.wait_for_copies()?;
    cluster.nodes[2].kill();
    let event = eventually(WAIT_TIMEOUT, || monitor.received())?;
    assert_eq!(event.topic, "$SYS/brokers/n3@127.0.0.1/clients/device/disconnected");
    Ok(())
}
