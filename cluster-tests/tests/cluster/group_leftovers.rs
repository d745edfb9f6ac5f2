//! Redistribution of a shared group's messages when a member is offline, expires or stalls.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};

const GROUP: &str = "$share/workers/jobs";

fn member(node: &Node, connect: &Connect) -> Result<Client> {
    let (mut client, _) = Client::connect(node.mqtt_port(), connect)?;
    client.subscribe(GROUP, 1)?;
    Ok(client)
}

fn publish(node: &Node, count: u16) -> Result<()> {
    let mut source = Client::simple(node.mqtt_port(), "source")?;
    for number in 0..count {
        ensure!(source.publish("jobs", &number.to_be_bytes(), 1)? == 0, "job {number} is refused");
    }
    Ok(())
}

fn receive(member: &mut Client, count: usize) -> Result<()> {
    let mut jobs = BTreeSet::new();
    while jobs.len() < count {
        jobs.insert(member.payload()?);
    }
    Ok(())
}

fn dropped(cluster: &Cluster) -> Result<f64> {
    let reasons = [
        "evicted",
        "expired",
        "lost",
        "moved",
        "offline",
        "queue_full",
        "session_ended",
        "too_large",
    ];
    let names = reasons.map(|it| format!("spanmq_messages_dropped_total{{reason=\"{it}\"}}"));
    cluster.nodes.iter().flat_map(|node| names.iter().map(|name| node.metric(name))).sum()
}

#[test]
fn queue_of_an_expired_group_member_moves_to_a_member_on_another_node() -> Result<()> {
    let cluster = Cluster::start("leftovers", 3)?;
    let absent =
        Connect { resume: true, ..Connect::new("absent").property(Property::Four(0x11, 3_600)) };
    member(&cluster.nodes[0], &absent)?.disconnect()?;
    publish(&cluster.nodes[2], 50)?;
    let mut present = member(&cluster.nodes[1], &Connect::new("present"))?;
    // The member reconnects, acknowledges nothing, and disconnects with a session expiry of 1 s.
    let brief = Connect { properties: vec![Property::Four(0x11, 1)], ..absent };
    drop(Client::connect(cluster.nodes[0].mqtt_port(), &brief)?);
    receive(&mut present, 50)?;
    assert_eq!(dropped(&cluster)?, 0.0);
    Ok(())
}

/// Ends a member's session on `node`, which then passes none of its 200 messages on.
fn end_member_with_a_queue(node: &Node) -> Result<()> {
    let connect = Connect::new("absent").persistent();
    member(node, &connect)?.disconnect()?;
    publish(node, 200)?;
    node.fail_point("leftovers::load", "return")?;
    let (mut again, _) = Client::connect(node.mqtt_port(), &Connect { resume: false, ..connect })?;
    // The SUBACK follows the journal's record of the end.
    again.subscribe("other", 1)?;
    again.disconnect()
}

#[test]
fn queue_of_an_ended_member_survives_a_crash_and_a_stop() -> Result<()> {
    let mut cluster = Cluster::start("ended", 1)?;
    let node = &mut cluster.nodes[0];
    end_member_with_a_queue(node)?;
    node.kill();
    node.start()?;
    node.stop()?;
    node.start()?;
    receive(&mut member(node, &Connect::new("present"))?, 200)?;
    assert_eq!(dropped(&cluster)?, 0.0);
    Ok(())
}

#[test]
fn queue_of_an_ended_member_continues_after_a_failover() -> Result<()> {
    let mut cluster = Cluster::start("ended-copies", 3)?;
    end_member_with_a_queue(&cluster.nodes[0])?;
    cluster.nodes[0].wait_for_copies()?;
    let mut present = member(&cluster.nodes[1], &Connect::new("present"))?;
    cluster.nodes[0].kill();
    receive(&mut present, 200)
}

#[test]
fn home_with_only_the_queue_of_an_ended_member_fails_over() -> Result<()> {
    let mut cluster = Cluster::start("ended-alone", 3)?;
    let node = &cluster.nodes[0];
    end_member_with_a_queue(node)?;
    // This ends the home's last persistent session.
    Client::simple(node.mqtt_port(), "absent")?.disconnect()?;
    node.wait_for_copies()?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(node.log().contains("passes on the queue of an ended group member"), "not logged");
        Ok(())
    })?;
    let mut present = member(&cluster.nodes[1], &Connect::new("present"))?;
    cluster.nodes[0].kill();
    receive(&mut present, 200)
}

#[test]
fn online_group_member_gets_all_messages_while_the_other_is_offline() -> Result<()> {
    let cluster = Cluster::start("online", 3)?;
    member(&cluster.nodes[0], &Connect::new("absent").persistent())?.disconnect()?;
    eventually(WAIT_TIMEOUT, || {
        cluster.nodes[0].rest().get("/clients/absent")?.expect_text(200, r#""connected":false"#)
    })?;
    let mut present = member(&cluster.nodes[1], &Connect::new("present"))?;
    publish(&cluster.nodes[2], 100)?;
    receive(&mut present, 100)
}

#[test]
fn messages_rerouted_from_a_stalled_member_are_not_counted_as_dropped() -> Result<()> {
    let setup = cluster_tests::harness::links::Setup::default()
        .config("mqtt { max_mqueue_len = 100, max_inflight = 10 }");
    let cluster = setup.start("stalled", 2)?;
    let stalled = member(&cluster.nodes[0], &Connect::new("stalled"))?;
    let mut healthy = member(&cluster.nodes[1], &Connect::new("healthy"))?;
    let receiving = std::thread::spawn(move || receive(&mut healthy, 600));
    publish(&cluster.nodes[1], 600)?;
    drop(stalled);
    receiving.join().unwrap()?;
    assert_eq!(dropped(&cluster)?, 0.0);
    Ok(())
}
