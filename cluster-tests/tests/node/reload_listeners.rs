//! A reload applies listeners and limits to a running node, in all of its homes.

use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually, free_port};

const LIMIT: Duration = Duration::from_secs(30);

fn start(size: usize, config: &str) -> Result<Cluster> {
    let options = NodeOptions { config: Some(config.to_owned()), ..NodeOptions::default() };
    Cluster::start_with("reload", size, &options)
}

fn apply(node: &mut Node, config: &str) -> Result<()> {
    node.write_config(config)?;
    ensure!(node.reload()?, "{}", node.log());
    Ok(())
}

fn listener(name: &str, port: u16, more: &str) -> String {
    format!("listeners.tcp.{name} {{ bind = \"127.0.0.1:{port}\"\n{more} }}\n")
}

fn is_open(port: u16) -> bool {
    TcpStream::connect(("127.0.0.1", port)).is_ok()
}

fn wait_until_throttled(node: &Node, client: &mut Client) -> Result<()> {
    let limited = || node.metric("spanmq_publishes_rate_limited_total");
    let before = limited()?;
    (0..2).try_for_each(|_| client.publish("t", b"x", 0).map(drop))?;
    eventually(LIMIT, || {
        ensure!(limited()? > before);
        Ok(())
    })
}

#[test]
fn listener_is_added_moved_renamed_and_removed_beside_an_unchanged_one() -> Result<()> {
    let mut cluster = start(1, "")?;
    let (node, first, second) = (&mut cluster.nodes[0], free_port()?.port(), free_port()?.port());
    let mut bystander = Client::simple(node.mqtt_port(), "bystander")?;
    apply(node, &listener("extra", first, ""))?;
    let device = Connect::new("device").persistent();
    let (mut client, _) = Client::connect(first, &device)?;
    assert!(std::fs::read_to_string(node.data_dir().join("addresses.json"))?.contains("tcp:extra"));
    node.rest().get("/listeners")?.expect_text(200, "tcp:extra")?;

    apply(node, &listener("extra", second, ""))?;
    assert!(!is_open(first) && is_open(second));
    client.subscribe("t", 1)?;

    apply(node, &listener("renamed", second, ""))?;
    client.expect_close(LIMIT)?;
    let (mut client, has_session) = Client::connect(second, &device)?;
    assert!(has_session);

    apply(node, "")?;
    client.expect_close(LIMIT)?;
    assert!(!is_open(second));
    assert_eq!(bystander.publish("t", b"kept", 1)?, 0);
    assert_eq!(Client::connect(node.mqtt_port(), &device)?.0.payload()?, b"kept");
    Ok(())
}

#[test]
fn reload_with_one_error_changes_nothing() -> Result<()> {
    let (old, new) = (free_port()?.port(), free_port()?.port());
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let mut cluster = start(1, &listener("old", old, ""))?;
    let (node, mut client) = (&mut cluster.nodes[0], Client::simple(old, "stays")?);
    std::fs::write(node.data_dir().with_file_name("deny"), "{deny, all}.")?;
    std::fs::write(node.data_dir().with_file_name("junk"), "junk")?;
    let valid = listener("a", new, "")
        + &listener("b", old, "")
        + "mqtt.max_topic_levels = 1\nauthorization.sources = [{ type = file, path = deny }]\n";
    let tls = "ssl_options { certfile = junk, keyfile = junk }";
    for wrong in [
        &*listener("z", taken.local_addr()?.port(), ""),
        &format!("listeners.ssl.z {{ bind = \"127.0.0.1:0\", {tls} }}"),
        "authorization.sources = [{ type = file, path = junk }]",
        "api_key.typo = 1",
    ] {
        node.write_config(&format!("{valid}{wrong}"))?;
        assert!(!node.reload()? && !is_open(new), "{wrong}");
        client.subscribe("two/levels", 1)?;
        Client::simple(old, "comes")?;
    }
    apply(node, &valid)
}

#[test]
fn changed_limits_count_the_open_connections_and_keep_them() -> Result<()> {
    let mut cluster = start(1, "")?;
    let (port, node) = (cluster.nodes[0].mqtt_port(), &mut cluster.nodes[0]);
    let mut first = Client::simple(port, "first")?;
    for limit in ["listeners.tcp.default.max_connections = 1", "limits.max_connections = 1"] {
        apply(node, limit)?;
        assert!(Client::simple(port, "second").is_err(), "{limit}");
    }
    apply(node, "listeners.tcp.default { messages_rate = \"1/1d\", max_conn_rate = \"1/1d\" }")?;
    wait_until_throttled(node, &mut first)?;
    Client::simple(port, "second")?;

    // Neither the paused client nor the paused listener waits for the rest of the day.
    apply(node, "mqtt.max_packet_size = 1KB")?;
    assert!(Client::simple(port, "third")?.publish("t", &[0; 2_000], 1).is_err());
    assert!(first.publish("t", &[0; 2_000], 1)? < 0x80, "its CONNACK has promised more");
    Ok(())
}

#[test]
fn relayed_client_follows_the_listener_that_accepted_it() -> Result<()> {
    let (mut cluster, port) = (start(2, "")?, free_port()?.port());
    let [home, relay] = &mut cluster.nodes[..] else { unreachable!() };
    let device = Connect::new("device").persistent();
    Client::connect(home.mqtt_port(), &device)?.0.disconnect()?;
    apply(relay, &listener("extra", port, ""))?;
    let (mut client, _) = Client::connect(port, &device)?;
    apply(relay, &listener("extra", port, "max_connections = 9"))?;
    apply(home, "")?;
    client.subscribe("still/here", 1)?;

    apply(relay, &listener("extra", port, "messages_rate = \"1/1d\""))?;
    client.expect_close(LIMIT)?;
    let (mut client, _) = Client::connect(port, &device)?;
    wait_until_throttled(home, &mut client)?;
    apply(relay, "")?;
    client.expect_close(LIMIT).map(drop)
}

#[test]
fn queue_limit_applies_to_existing_sessions_and_to_homes_served_later() -> Result<()> {
    let mut cluster = start(3, "")?;
    let devices = ["moves", "stays"].map(|id| Connect::new(id).persistent());
    for (node, device) in cluster.nodes.iter().zip(&devices) {
        let (mut client, _) = Client::connect(node.mqtt_port(), device)?;
        client.subscribe("t", 1)?;
        client.disconnect()?;
    }
    for node in &mut cluster.nodes[1..] {
        apply(node, "mqtt.max_mqueue_len = 2\nlimits.session_stored_messages = 1")?;
    }
    cluster.wait_for_copies()?;
    cluster.nodes[0].stop()?;
    let (port, rest) = (cluster.nodes[1].mqtt_port(), cluster.nodes[1].rest());
    eventually(LIMIT, || Client::connect(port, &devices[0])?.0.disconnect())?;
    eventually(LIMIT, || {
        ensure!(rest.get("/clients/moves")?.expect(200)?["connected"] == false);
        Ok(())
    })?;
    let mut publisher = eventually(LIMIT, || Client::simple(port, "publisher"))?;
    for number in 0..10 {
        assert_eq!(publisher.publish("t", &[number], 1)?, 0);
    }
    for device in &devices {
        assert_eq!(Client::connect(port, device)?.0.payload()?, [7]);
    }
    Ok(())
}
