//! Low-bandwidth connections: to a relayed client, and between nodes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Fault, FaultProxy, NodeOptions, eventually, free_port};

const SETTLE: Duration = Duration::from_secs(20);

// L5: the keep-alive measures time without progress, also if the session is on another node.
#[test]
fn relayed_client_survives_a_slow_download_and_times_out_when_it_stalls() -> Result<()> {
    let cluster = Cluster::start("download", 2)?;
    let (home, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    let connect = Connect { keep_alive_s: 4, ..Connect::new("device").persistent() };
    Client::connect(home.mqtt_port(), &connect)?.0.subscribe("firmware", 1)?;
    let line = FaultProxy::line(([127, 0, 0, 1], other.mqtt_port()).into())?;
    line.set(Fault::bandwidth(100_000));
    let mut server = Client::simple(home.mqtt_port(), "server")?;
    let (mut device, _) = Client::connect(line.address().port(), &connect)?;
    let client = home.rest().get("/clients/device")?.expect(200)?;
    assert_eq!(client["via"], other.options.name.as_str(), "{client}");

    let firmware = vec![7; 900_000];
    server.publish("firmware", &firmware, 1)?;
    assert!(device.payload()? == firmware);
    device.expect_silence()?;

    line.set(Fault::partition());
    server.publish("firmware", &firmware, 1)?;
    eventually(SETTLE, || {
        let log = home.log();
        ensure!(
            log.lines().any(|it| it.contains("exceeded its keep-alive") && it.contains("device")),
            "{log}"
        );
        Ok(())
    })
}

/// Starts three nodes. The first two connect to the third through the returned proxy.
fn with_remote_node(name: &str, mut options: NodeOptions) -> Result<(Cluster, FaultProxy)> {
    let (address, dial_map) = (free_port()?, tempfile::NamedTempFile::new()?);
    let line = FaultProxy::line(address)?;
    std::fs::write(&dial_map, format!("n3@127.0.0.1 = {}\n", line.address()))?;
    options.flags.extend(["--dial-map".to_owned(), dial_map.path().display().to_string()]);
    let mut cluster = Cluster::start_with(name, 2, &options)?;
    cluster.add(&NodeOptions { listen_cluster: Some(address), ..options })?;
    eventually(SETTLE, || {
        let view = cluster.nodes[2].rest().get("/cluster")?.expect(200)?;
        ensure!(view["settled"] == true && view["failures_tolerated"] == 1, "{view}");
        Ok(())
    })?;
    cluster.wait_for_copies()?;
    Ok((cluster, line))
}

#[test]
fn a_large_message_and_a_session_copy_cross_a_slow_line_between_nodes() -> Result<()> {
    let (cluster, line) = with_remote_node("message", NodeOptions::default())?;
    let (near, far) = (cluster.nodes[0].mqtt_port(), cluster.nodes[2].mqtt_port());
    Client::connect(near, &Connect::new("keeper").persistent())?.0.subscribe("t", 1)?;
    let mut subscriber = Client::simple(far, "subscriber")?;
    subscriber.subscribe("t", 1)?;
    let mut publisher = Client::simple(near, "publisher")?;
    line.set(Fault::bandwidth(50_000));
    let large = vec![7; 250_000];
    assert_eq!(publisher.publish("t", &large, 1)?, 0);
    assert!(subscriber.payload()? == large);
    cluster.wait_for_copies()
}

#[test]
fn a_message_for_several_homes_of_a_node_crosses_to_it_once() -> Result<()> {
    let config = Some("session { home_size = 2, balance = false }".to_owned());
    let (cluster, line) =
        with_remote_node("once", NodeOptions { config, ..NodeOptions::default() })?;
    let mut subscribers = Vec::new();
    for number in 0..8 {
        let connect = Connect::new(&format!("s{number}")).persistent();
        subscribers.push(Client::connect(cluster.nodes[2].mqtt_port(), &connect)?.0);
        subscribers[number].subscribe("t", 1)?;
    }
    assert!(cluster.nodes[2].metric("spanmq_homes_served")? >= 4.0);
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "publisher")?;
    let crossed = || line.effects.request_bytes.load(Ordering::Relaxed);
    // The worker sends a small message itself, and the tasks of the queues send a large one.
    for (size, count) in [(3_000, 100), (600_000, 2)] {
        let before = crossed();
        for number in 0..count {
            let payload = Vec::from_iter((0..size).map(|at| (at % 251 + number) as u8));
            assert_eq!(publisher.publish("t", &payload, 1)?, 0);
            for subscriber in &mut subscribers {
                assert!(subscriber.payload()? == payload);
            }
        }
        let copies = (crossed() - before) as f64 / f64::from(size * count);
        assert!((1.0..2.0).contains(&copies), "{copies} copies of {size} bytes");
    }
    Ok(())
}

#[test]
fn a_session_without_copies_moves_over_a_slow_line_with_its_queue() -> Result<()> {
    let (cluster, line) = with_remote_node("move", NodeOptions::without_copies())?;
    let (near, far) = (&cluster.nodes[0], &cluster.nodes[2]);
    let connect = Connect::new("rover").persistent();
    let (mut rover, _) = Client::connect(far.mqtt_port(), &connect)?;
    rover.subscribe("t", 1)?;
    rover.disconnect()?;
    let large = vec![7; 600_000];
    let until_served = |by_far: bool| {
        eventually(SETTLE, || {
            let all = near.rest().get("/cluster/homes")?.expect(200)?;
            let home = &all["homes"][2];
            let is_on_far = home["server"] == *far.options.name;
            ensure!(is_on_far == by_far && home["state"] != "unavailable", "{all}");
            Ok(())
        })
    };
    let drain = format!("/nodes/{}/drain", far.options.name);
    far.rest().post(&drain, &serde_json::json!({}))?.expect(200)?;
    until_served(false)?;
    // Only connections to the far node cross the line, so the way back is the slow one. It carries a
    // new message, which the far node's former copy lacks.
    assert_eq!(Client::simple(near.mqtt_port(), "publisher")?.publish("t", &large, 1)?, 0);
    line.set(Fault::bandwidth(50_000));
    cluster_tests::harness::on_node(far, &["cluster", "drain", "--cancel"], 0)?;
    until_served(true)?;
    let (mut rover, present) = eventually(SETTLE, || Client::connect(far.mqtt_port(), &connect))?;
    assert!(present);
    assert!(rover.payload()? == large);
    Ok(())
}
