//! When a client's session is on another node, its connection is relayed there and the session does
//! not move.

use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::{Cluster, Node, eventually};
use nix::sys::signal::Signal;

const SETTLE: Duration = Duration::from_secs(20);

fn node_of(cluster: &Cluster, client_id: &str) -> anyhow::Result<String> {
    let client = cluster.nodes[0].rest().get(&format!("/clients/{client_id}"))?.expect(200)?;
    client["node"].as_str().map(str::to_owned).ok_or_else(|| anyhow::anyhow!("{client}"))
}

fn expect_disconnect(client: &mut Client, reason: u8) -> anyhow::Result<()> {
    let last = client.expect_close(SETTLE)?.pop();
    anyhow::ensure!(
        matches!(last, Some(Packet::Disconnect { code, .. }) if code == reason),
        "{last:?}"
    );
    Ok(())
}

/// Drains the node at `index`, and waits until `client` receives DISCONNECT 0x9C.
fn drain(cluster: &Cluster, index: usize, client: &mut Client) -> anyhow::Result<()> {
    let node = &cluster.nodes[index];
    let drain = format!("/nodes/{}/drain", node.options.name);
    node.rest().post(&drain, &serde_json::json!({}))?.expect(200)?;
    expect_disconnect(client, 0x9C)
}

#[test]
fn client_on_another_node_is_relayed_to_its_existing_session() -> anyhow::Result<()> {
    let cluster = Cluster::start("trio", 3)?;
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.mqtt_port()).collect();
    let connect = Connect::new("rover").persistent();
    let (mut rover, _) = Client::connect(ports[0], &connect)?;
    rover.subscribe("to/rover", 2)?;
    drop(rover);
    let mut publisher = Client::simple(ports[2], "pub")?;
    for number in 0..20u8 {
        assert_eq!(publisher.publish("to/rover", &[number], 2)?, 0);
    }
    let (mut rover, present) = Client::connect(ports[1], &connect)?;
    assert!(present);
    for number in 0..20u8 {
        assert_eq!(rover.payload()?, [number]);
    }
    assert_eq!(node_of(&cluster, "rover")?, cluster.nodes[0].options.name);
    let client = cluster.nodes[2].rest().get("/clients/rover")?.expect(200)?;
    assert_eq!(client["via"], cluster.nodes[1].options.name.as_str(), "{client}");
    // Send a payload larger than the relay's buffers, in both directions.
    let large = vec![7; 900_000];
    rover.subscribe("large", 1)?;
    assert_eq!(rover.publish("large", &large, 1)?, 0);
    assert_eq!(publisher.publish("large", &large, 1)?, 0);
    for _ in 0..2 {
        assert!(rover.payload()? == large);
    }
    // Each new connection takes the session over, whichever node it connects to.
    for port in [ports[2], ports[0], ports[1]] {
        // The SUBACK shows that the last acknowledgement has arrived, so nothing is sent again.
        rover.subscribe("large", 1)?;
        let (mut next, present) = Client::connect(port, &connect)?;
        assert!(present);
        assert_eq!(next.publish("to/rover", b"again", 1)?, 0);
        assert_eq!(next.payload()?, b"again");
        expect_disconnect(&mut rover, 0x8E)?;
        rover = next;
    }
    rover.expect_silence()
}

#[test]
fn session_with_zero_expiry_is_recreated_on_the_new_node() -> anyhow::Result<()> {
    let cluster = Cluster::start("trio", 3)?;
    let transient = Connect { resume: true, ..Connect::new("guest") };
    let (mut old, _) = Client::connect(cluster.nodes[0].mqtt_port(), &transient)?;
    old.subscribe("old", 1)?;
    let durable = Connect::new("guest").persistent();
    let (mut new, present) = Client::connect(cluster.nodes[1].mqtt_port(), &durable)?;
    assert!(!present);
    expect_disconnect(&mut old, 0x8E)?;
    assert_eq!(node_of(&cluster, "guest")?, cluster.nodes[1].options.name);
    new.publish("old", b"nobody", 1)?;
    new.expect_silence()
}

// Mimics a fast reconnect: the first connection sends CONNECT and breaks immediately.
#[test]
fn immediate_reconnect_to_another_node_succeeds() -> anyhow::Result<()> {
    let cluster = Cluster::start("trio", 3)?;
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.mqtt_port()).collect();
    let mut longest = Duration::ZERO;
    for number in 0..90 {
        let connect = Connect::new(&format!("hasty-{}", number % 9)).persistent();
        let broken = TcpStream::connect(("127.0.0.1", ports[number % 3]))?;
        std::io::Write::write_all(&mut &broken, &connect.encode())?;
        std::thread::sleep(Duration::from_millis(number as u64 % 10));
        broken.shutdown(Shutdown::Both)?;
        let begun = Instant::now();
        Client::connect(ports[(number + 1) % 3], &connect)?;
        longest = longest.max(begun.elapsed());
    }
    anyhow::ensure!(longest < Duration::from_secs(5), "one took {longest:?}");
    Ok(())
}

/// Sends CONNECT and closes the connection before the node reads it, like a client whose connection
/// attempt has timed out.
fn abandon(node: &Node, connect: &Connect) -> anyhow::Result<()> {
    node.signal(Signal::SIGSTOP)?;
    Client::open(node.mqtt_port(), connect.version)?.send(&connect.encode())?;
    node.signal(Signal::SIGCONT)
}

fn drops_one_connect(node: &Node) -> anyhow::Result<()> {
    eventually(SETTLE, || {
        let left = node.rest().get("/metrics")?.expect(200)?;
        let own =
            left.as_array().into_iter().flatten().find(|row| row["node"] == *node.options.name);
        anyhow::ensure!(own.is_some_and(|row| row["connects_left"] == 1), "{left}");
        Ok(())
    })
}

#[test]
fn delayed_connect_from_a_closed_connection_does_not_take_over_the_newer_one() -> anyhow::Result<()>
{
    let cluster = Cluster::start("late", 1)?;
    let (node, connect) = (&cluster.nodes[0], Connect::new("rover").persistent());
    let (mut retry, _) = Client::connect(node.mqtt_port(), &connect)?;
    abandon(node, &connect)?;
    drops_one_connect(node)?;
    assert!(retry.publish("t", b"still connected", 1)? < 0x80);
    Ok(())
}

#[test]
fn connect_from_an_already_closed_connection_is_not_relayed_to_the_session_node()
-> anyhow::Result<()> {
    let cluster = Cluster::start("late", 3)?;
    let other = &cluster.nodes[(cluster.leader()? + 1) % 3];
    let (owner, connect) = (&cluster.nodes[cluster.leader()?], Connect::new("rover").persistent());
    let (mut retry, _) = Client::connect(owner.mqtt_port(), &connect)?;
    // Wait until the other node has applied the Raft entry that claims the session.
    eventually(SETTLE, || {
        let directory = other.rest().get("/debug/sessions")?.expect(200)?;
        anyhow::ensure!(directory["sessions"] == 1, "{directory}");
        Ok(())
    })?;
    abandon(other, &connect)?;
    drops_one_connect(other)?;
    assert!(retry.publish("t", b"still connected", 1)? < 0x80);
    Ok(())
}

#[test]
fn draining_a_node_moves_its_sessions_to_another_node() -> anyhow::Result<()> {
    let cluster = Cluster::start("trio", 3)?;
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.mqtt_port()).collect();
    let connect = Connect::new("rover").persistent();
    let (mut rover, _) = Client::connect(ports[0], &connect)?;
    rover.subscribe("to/rover", 1)?;
    drop(rover);
    let (mut rover, present) = Client::connect(ports[1], &connect)?;
    assert!(present);
    // Drain the relaying node: the client is disconnected, but its session does not move.
    drain(&cluster, 1, &mut rover)?;
    let (mut rover, present) = Client::connect(ports[2], &connect)?;
    assert!(present);
    assert_eq!(node_of(&cluster, "rover")?, cluster.nodes[0].options.name);
    // Drain the node that has the session: the session moves.
    drain(&cluster, 0, &mut rover)?;
    let (mut rover, present) = Client::connect(ports[2], &connect)?;
    assert!(present);
    assert_eq!(rover.publish("to/rover", b"here", 1)?, 0);
    assert_eq!(rover.payload()?, b"here");
    eventually(SETTLE, || {
        let node = node_of(&cluster, "rover")?;
        anyhow::ensure!(node == cluster.nodes[2].options.name, "it is on {node}");
        Ok(())
    })
}

#[test]
fn device_that_publishes_and_closes_without_reading_loses_nothing_and_has_no_will()
-> anyhow::Result<()> {
    const WAKE_UPS: usize = 200;
    let cluster = Cluster::start("sleepy", 2)?;
    let [home, other] = [0, 1].map(|at| cluster.nodes[at].mqtt_port());
    let mut application = Client::simple(home, "application")?;
    application.subscribe("meter/#", 0)?;
    application.publish_retained("settings", &[7; 200], 1)?;
    let device = |number: usize| Connect::new(&format!("meter-{}", number % 20)).persistent();
    for number in 0..20 {
        Client::connect(home, &device(number))?.0.disconnect()?;
    }
    for number in 0..WAKE_UPS {
        let (mut meter, _) =
            Client::connect(other, &device(number).will("meter/will", b"dead", 0, false))?;
        // The answers to this make the node write to a closed socket.
        meter.send_subscribe(1, &[("settings", 0)], &[])?;
        for reading in 0..5 {
            meter.send_publish(&format!("meter/{number}/{reading}"), b"reading", 0, true, &[])?;
        }
        meter.send_packet(0xE0, &[])?;
    }
    for _ in 0..5 * WAKE_UPS {
        assert_eq!(application.payload()?, b"reading");
    }
    application.expect_silence()
}
