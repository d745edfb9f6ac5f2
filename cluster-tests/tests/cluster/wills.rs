//! Whoever comes back is not declared gone by the will of a former connection: it comes before
//! anything that the next one says, whichever node that is at.

use anyhow::Context;
use cluster_tests::client::{Client, Connect, Packet, Property};
use cluster_tests::harness::{Cluster, Node, NodeOptions};

const STATUS: &str = "status/device";

/// Says "offline" when it goes.
fn device() -> Connect {
    Connect::new("device").will(STATUS, b"offline", 1, true)
}

fn delayed(mut connect: Connect, seconds: u32) -> Connect {
    let will = connect.will.as_mut().expect("a device has a will");
    will.properties.push(Property::Four(0x18, seconds));
    connect
}

fn return_to(node: &Node, connect: &Connect) -> anyhow::Result<Client> {
    let (mut client, _) = Client::connect(node.mqtt_port(), connect)?;
    anyhow::ensure!(client.publish_retained(STATUS, b"online", 1)? < 0x80, "not taken");
    Ok(client)
}

fn watch(node: &Node) -> anyhow::Result<Client> {
    let mut watcher = Client::simple(node.mqtt_port(), "watcher")?;
    // What was said earlier is over.
    watcher.publish_retained(STATUS, b"", 1)?;
    watcher.subscribe(STATUS, 1)?;
    Ok(watcher)
}

fn expect(watcher: &mut Client, payloads: &[&str]) -> anyhow::Result<()> {
    for payload in payloads {
        let came = watcher.payload()?;
        anyhow::ensure!(came == payload.as_bytes(), "{:?}", String::from_utf8_lossy(&came));
    }
    Ok(())
}

fn expect_retained(nodes: &[Node]) -> anyhow::Result<()> {
    for node in nodes {
        let mut late = Client::simple(node.mqtt_port(), "late")?;
        late.subscribe(STATUS, 1)?;
        match late.message()? {
            Packet::Publish { payload, .. } if payload == b"online" => {}
            other => anyhow::bail!("{}: {other:?}", node.options.name),
        }
    }
    Ok(())
}

/// Returns through one node after the other; every other time the old connection is open still.
fn returns(cluster: &Cluster, connect: &Connect) -> anyhow::Result<()> {
    let mut watcher = watch(&cluster.nodes[2])?;
    let mut client = return_to(&cluster.nodes[0], connect)?;
    expect(&mut watcher, &["online"])?;
    for round in 1..=10 {
        let old = (round % 2 == 0).then_some(client);
        client = return_to(&cluster.nodes[round % 3], connect)?;
        drop(old);
        expect(&mut watcher, &["offline", "online"]).with_context(|| format!("return {round}"))?;
    }
    client.disconnect()?;
    expect_retained(&cluster.nodes)?;
    watcher.expect_silence()
}

fn with_workers() -> NodeOptions {
    NodeOptions { config: Some("node.workers = 3".to_owned()), ..NodeOptions::default() }
}

#[test]
fn who_returns_through_another_node_ends_up_online() -> anyhow::Result<()> {
    let cluster = Cluster::start_with("returns", 3, &with_workers())?;
    returns(&cluster, &device()).context("clean")?;
    returns(&cluster, &device().persistent()).context("persistent")?;
    returns(&cluster, &delayed(device(), 600)).context("clean, with a delay")
}

#[test]
fn who_returns_to_the_same_node_ends_up_online() -> anyhow::Result<()> {
    let cluster = Cluster::start_with("same", 1, &with_workers())?;
    let mut watcher = watch(&cluster.nodes[0])?;
    for connect in [device(), device().persistent()] {
        let mut client = return_to(&cluster.nodes[0], &connect)?;
        expect(&mut watcher, &["online"])?;
        for round in 1..=30 {
            let old = (round % 2 == 0).then_some(client);
            client = return_to(&cluster.nodes[0], &connect)?;
            drop(old);
            expect(&mut watcher, &["offline", "online"])
                .with_context(|| format!("return {round}"))?;
        }
        client.disconnect()?;
    }
    expect_retained(&cluster.nodes)
}

#[test]
fn the_will_of_a_dead_node_comes_before_what_its_client_says_elsewhere() -> anyhow::Result<()> {
    for connect in [device(), device().persistent()] {
        let mut cluster = Cluster::start("dead", 3)?;
        let leader = cluster.leader()?;
        let (dies, next) = ((leader + 1) % 3, (leader + 2) % 3);
        let mut watcher = watch(&cluster.nodes[leader])?;
        let _client = return_to(&cluster.nodes[dies], &connect)?;
        expect(&mut watcher, &["online"])?;
        cluster.nodes[dies].kill();
        let again = return_to(&cluster.nodes[next], &connect)?;
        expect(&mut watcher, &["offline", "online"])?;
        // The return of its home would end this connection, with a will of its own.
        again.disconnect()?;
        // Nor does the node publish the old will when it is back.
        cluster.nodes[dies].start()?;
        cluster.wait_for_copies()?;
        expect_retained(&cluster.nodes)?;
        watcher.expect_silence()?;
    }
    Ok(())
}
