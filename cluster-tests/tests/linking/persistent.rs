//! Every node announces the routes of persistent sessions to the remote under its own name. A route
//! survives the loss of a node, and disappears with its last subscription.

use std::time::Duration;

use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{SETTLE, Setup, linked, routes_learnt, running};
use cluster_tests::harness::{Cluster, Node, eventually};
use serde_json::Value;

const TTL: Duration = Duration::from_secs(6);

/// Waits until exactly these nodes announce the filter to `remote`.
fn announced_by(remote: &Cluster, link: &str, filter: &str, nodes: &[&str]) -> anyhow::Result<()> {
    let path = format!("/cluster/links/link/{link}/routes");
    eventually(SETTLE, || {
        let routes = remote.nodes[0].rest().get(&path)?.expect(200)?;
        let rows = routes["learnt"].as_array().into_iter().flatten();
        let mut all = rows.filter(|row| row["topic"] == filter);
        let actors = all.next().map_or(&Value::Null, |row| &row["actors"]);
        let actors: Vec<_> = actors.as_array().into_iter().flatten().collect();
        anyhow::ensure!(actors == nodes && all.next().is_none(), "{routes:#}");
        Ok(())
    })
}

#[test]
fn every_node_announces_persistent_routes_so_they_survive_a_crash() -> anyhow::Result<()> {
    let (mut a, b) = linked(&Setup::short_ttl(TTL), 3, 1, &["g/#"])?;
    let names: Vec<String> = a.nodes.iter().map(|node| node.options.name.clone()).collect();
    let [one, two, three] = [0, 1, 2].map(|at| names[at].as_str());
    let keeper = Connect::new("keeper").persistent();
    Client::connect(a.nodes[0].mqtt_port(), &keeper)?.0.subscribe("g/1", 1)?;
    announced_by(&b, "a", "g/1", &[one, two, three])?;
    a.nodes[2].kill();
    announced_by(&b, "a", "g/1", &[one, two])?;
    let mut publisher = Client::simple(b.nodes[0].mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("g/1", b"kept", 1)?, 0);
    let mut back = Client::connect(a.nodes[1].mqtt_port(), &keeper)?.0;
    assert_eq!(back.payload()?, b"kept");
    a.nodes[2].start()?;
    announced_by(&b, "a", "g/1", &[one, two, three])?;
    back.unsubscribe("g/1")?;
    routes_learnt(&b.nodes[0], "a", 0)
}

// W-11: a restarted node has a new incarnation, so the remote drops the routes of the old one.
#[test]
fn route_removed_during_an_outage_is_dropped_after_both_sides_restart() -> anyhow::Result<()> {
    let (mut a, mut b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let keeper = Connect::new("keeper").persistent();
    let mut client = Client::connect(a.nodes[0].mqtt_port(), &keeper)?.0;
    client.subscribe("g/1", 1)?;
    client.subscribe("g/2", 1)?;
    routes_learnt(&b.nodes[0], "a", 2)?;
    b.nodes[0].kill();
    client.unsubscribe("g/1")?;
    eventually(SETTLE, || {
        let routes = a.nodes[0].rest().get("/cluster/links/link/b/routes")?.expect(200)?;
        anyhow::ensure!(routes["sent"].as_array().map(Vec::len) == Some(1), "{routes:#}");
        Ok(())
    })?;
    a.nodes[0].kill();
    a.nodes[0].start()?;
    b.nodes[0].start()?;
    running(&a, "b")?;
    routes_learnt(&b.nodes[0], "a", 1)?;
    announced_by(&b, "a", "g/2", &[&a.nodes[0].options.name])
}

/// A filter that the worker already has is granted without a quorum, so only the journal records it.
#[test]
fn subscription_that_missed_the_directory_is_announced_after_a_crash() -> anyhow::Result<()> {
    let setup = Setup::default().config("session.copies = 1\nnode.workers = 1");
    let (mut a, b) = linked(&setup, 3, 1, &["g/#"])?;
    let connect = |cluster: &Cluster, id| {
        let (port, connect) = (cluster.nodes[0].mqtt_port(), Connect::new(id).persistent());
        eventually(SETTLE, || Ok(Client::connect(port, &connect)?.0))
    };
    let (mut first, mut second) = (connect(&a, "first")?, connect(&a, "second")?);
    first.subscribe("g/1", 1)?;
    a.nodes[1..].iter_mut().for_each(Node::kill);
    eventually(SETTLE, || {
        let status = a.nodes[0].rest().get("/status")?.expect(200)?;
        anyhow::ensure!(status["quorum"] == false, "{status}");
        Ok(())
    })?;
    second.subscribe("g/1", 1)?;
    a.nodes[0].kill();
    // The other two elect a leader first, which discards the uncommitted end of the log.
    a.nodes[1..].iter_mut().try_for_each(Node::spawn)?;
    a.nodes[1..].iter_mut().try_for_each(Node::wait_ready)?;
    a.nodes[0].start()?;
    let mut first = connect(&a, "first")?;
    first.unsubscribe("g/1")?;
    eventually(SETTLE, || first.subscribe("g/2", 1))?;
    let names = Vec::from_iter(a.nodes.iter().map(|node| node.options.name.as_str()));
    ["g/2", "g/1"].iter().try_for_each(|filter| announced_by(&b, "a", filter, &names))?;
    assert_eq!(Client::simple(b.nodes[0].mqtt_port(), "pub")?.publish("g/1", b"kept", 1)?, 0);
    assert_eq!(connect(&a, "second")?.payload()?, b"kept");
    Ok(())
}
