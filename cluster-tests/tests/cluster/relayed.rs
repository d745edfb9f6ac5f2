//! A client whose session another node has: its connection is carried there, and the session stays.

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

fn told(client: &mut Client, why: u8) -> anyhow::Result<()> {
    let last = client.expect_close(SETTLE)?.pop();
    anyhow::ensure!(
        matches!(last, Some(Packet::Disconnect { code, .. }) if code == why),
        "{last:?}"
    );
    Ok(())
}

/// Sends the clients of a node away, and waits until this one was told so.
fn drain(cluster: &Cluster, place: usize, client: &mut Client) -> anyhow::Result<()> {
    let node = &cluster.nodes[place];
    let drain = format!("/nodes/{}/drain", node.options.name);
    node.rest().post(&drain, &serde_json::json!({}))?.expect(200)?;
    told(client, 0x9C)
}

#[test]
fn a_client_that_comes_to_another_node_finds_its_session_where_it_was() -> anyhow::Result<()> {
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
    // More than fits on the way at once, in both directions.
    let large = vec![7; 900_000];
    rover.subscribe("large", 1)?;
    assert_eq!(rover.publish("large", &large, 1)?, 0);
    assert_eq!(publisher.publish("large", &large, 1)?, 0);
    for _ in 0..2 {
        assert!(rover.payload()? == large);
    }
    // The next one takes over, whichever way it comes.
    for port in [ports[2], ports[0], ports[1]] {
        let (mut next, present) = Client::connect(port, &connect)?;
        assert!(present);
        assert_eq!(next.publish("to/rover", b"again", 1)?, 0);
        assert_eq!(next.payload()?, b"again");
        told(&mut rover, 0x8E)?;
        rover = next;
    }
    rover.expect_silence()
}

#[test]
fn a_session_that_ends_with_its_connection_begins_anew_where_its_client_is() -> anyhow::Result<()> {
    let cluster = Cluster::start("trio", 3)?;
    let fleeting = Connect { resume: true, ..Connect::new("guest") };
    let (mut old, _) = Client::connect(cluster.nodes[0].mqtt_port(), &fleeting)?;
    old.subscribe("old", 1)?;
    let lasting = Connect::new("guest").persistent();
    let (mut new, present) = Client::connect(cluster.nodes[1].mqtt_port(), &lasting)?;
    assert!(!present);
    told(&mut old, 0x8E)?;
    assert_eq!(node_of(&cluster, "guest")?, cluster.nodes[1].options.name);
    new.publish("old", b"nobody", 1)?;
    new.expect_silence()
}

// As fast reconnects do it: the first connection has sent CONNECT and breaks.
#[test]
fn who_goes_on_elsewhere_right_behind_its_connect_is_never_refused() -> anyhow::Result<()> {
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

/// Sends CONNECT and closes the connection before the node reads it, as a client does whose attempt
/// has timed out.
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
fn an_abandoned_connect_that_arrives_late_does_not_take_over_the_retry() -> anyhow::Result<()> {
    let cluster = Cluster::start("late", 1)?;
    let (node, connect) = (&cluster.nodes[0], Connect::new("rover").persistent());
    let (mut retry, _) = Client::connect(node.mqtt_port(), &connect)?;
    abandon(node, &connect)?;
    drops_one_connect(node)?;
    assert!(retry.publish("t", b"still connected", 1)? < 0x80);
    Ok(())
}

#[test]
fn an_abandoned_connect_is_not_relayed_to_the_session_of_the_retry() -> anyhow::Result<()> {
    let cluster = Cluster::start("late", 3)?;
    let other = &cluster.nodes[(cluster.leader()? + 1) % 3];
    let (owner, connect) = (&cluster.nodes[cluster.leader()?], Connect::new("rover").persistent());
    let (mut retry, _) = Client::connect(owner.mqtt_port(), &connect)?;
    // The other node knows the session once it has applied the claim.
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
fn a_node_that_sends_its_clients_away_gives_their_sessions_up() -> anyhow::Result<()> {
    let cluster = Cluster::start("trio", 3)?;
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.mqtt_port()).collect();
    let connect = Connect::new("rover").persistent();
    let (mut rover, _) = Client::connect(ports[0], &connect)?;
    rover.subscribe("to/rover", 1)?;
    drop(rover);
    let (mut rover, present) = Client::connect(ports[1], &connect)?;
    assert!(present);
    // Its way leads through this node: it is sent away, its session stays.
    drain(&cluster, 1, &mut rover)?;
    let (mut rover, present) = Client::connect(ports[2], &connect)?;
    assert!(present);
    assert_eq!(node_of(&cluster, "rover")?, cluster.nodes[0].options.name);
    // Its session is here.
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
