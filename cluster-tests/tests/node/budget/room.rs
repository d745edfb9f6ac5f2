//! With the default limits, a backlog loses messages only when its node's room has ended, and only if it
//! is the largest (decision 94).

use std::ops::Range;

use anyhow::{Result, ensure};
use cluster_tests::client::Client;
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually};

use super::exchange;
use crate::damage::{SmallDisk, node_on};
use crate::disk_reserve::{
    QUOTA_EXCEEDED, cluster_on, drain, expect_alarms, message, offline_session, resume,
};

const EVICTED: &str = "spanmq_messages_dropped_total{reason=\"evicted\"}";

/// Publishes numbered messages, and checks that neither their publisher nor other clients are refused.
fn offer(node: &Node, topic: &str, numbers: Range<u16>) -> Result<()> {
    let (mut source, mut valve) =
        (Client::simple(node.mqtt_port(), "source")?, resume(node, "valve")?);
    valve.subscribe("valve", 1)?;
    for number in numbers {
        let code = source.publish(topic, &message(number), 1)?;
        ensure!(code < 0x80, "message {number} for {topic} got {code:#x}");
        if number.is_multiple_of(50) {
            exchange(&mut source, &mut valve, "valve", &number.to_be_bytes())?;
        }
    }
    valve.disconnect()?;
    node.rest().get("/readyz")?.expect_text(200, "")
}

#[test]
fn largest_stored_queue_loses_its_oldest_messages_when_the_disk_has_no_room() -> Result<()> {
    // This leaves about 2,400 messages of room. The base size of a queue is about 750.
    let Some(disk) = SmallDisk::new(500)? else { return Ok(()) };
    let mut node = node_on(&disk, "")?;
    node.start()?;
    ["small", "large"].iter().try_for_each(|name| offline_session(&node, name))?;
    offer(&node, "small", 0..800)?;
    offer(&node, "large", 0..1_200)?;
    ensure!(node.metric(EVICTED)? < 1.0, "messages were evicted while there was room");
    offer(&node, "large", 1_200..4_000)?;
    expect_alarms(&node, &["session_queue_full", "large"])?;

    drain(&node, "small", 800)?;
    let mut large = resume(&node, "large")?;
    let first = large.payload().map(|it| u16::from_be_bytes([it[0], it[1]]))?;
    ensure!((2_000..2_800).contains(&first), "the oldest message is {first}");
    for number in first + 1..4_000 {
        ensure!(large.payload()? == message(number), "message {number} is missing");
    }
    assert_eq!(node.metric(EVICTED)? as u16, first);
    Ok(())
}

#[test]
fn queue_counts_once_and_ends_with_the_room_of_its_mirrors() -> Result<()> {
    // The primary has room for about 2,400 messages, and its mirrors for 1,000.
    let Some((_disks, nodes)) = cluster_on(&[500, 300, 300])? else { return Ok(()) };
    offline_session(&nodes[0], "large")?;
    offer(&nodes[0], "large", 0..880)?;
    ensure!(nodes[0].metric(EVICTED)? < 1.0, "messages were evicted while there was room");
    offer(&nodes[0], "large", 880..1_200)?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(nodes[0].metric(EVICTED)? >= 100.0, "the mirrors hold more than their room");
        Ok(())
    })
}

#[test]
fn clean_subscribers_below_their_base_size_are_disconnected_before_any_refusal() -> Result<()> {
    let config = Some("limits.memory_bytes = 128MB, mqtt.max_inflight = 1".to_owned());
    let cluster = Cluster::start_with("room", 1, &NodeOptions { config, ..Default::default() })?;
    let node = &cluster.nodes[0];
    let (names, mut stalled) = (Vec::from_iter((0..16).map(|n| format!("s{n}"))), Vec::new());
    for name in &names {
        let mut client = Client::simple(node.mqtt_port(), name)?;
        client.subscribe(name, 1)?;
        stalled.push(client);
    }
    // Each gets 8 MB, which is its base size.
    let (mut source, payload) = (Client::simple(node.mqtt_port(), "source")?, message(0));
    for topic in names.iter().cycle().take(16 * 80) {
        let code = source.publish(topic, &payload, 1)?;
        ensure!(code < 0x80, "a message for {topic} got {code:#x}");
    }
    expect_alarms(node, &["messages_lost"])?;
    ensure!(!node.log().contains("memory usage crossed its threshold"), "{}", node.log());
    Ok(())
}

#[test]
fn clean_subscriber_with_the_largest_queue_is_disconnected_when_memory_has_no_room() -> Result<()> {
    // This leaves about 670 messages of room. With a window of one, no socket fills up.
    let config = Some("limits.memory_bytes = 256MB, mqtt.max_inflight = 1".to_owned());
    let cluster = Cluster::start_with("room", 1, &NodeOptions { config, ..Default::default() })?;
    let node = &cluster.nodes[0];
    let subscriber = |name: &str, filter: &str| {
        let mut client = Client::simple(node.mqtt_port(), name)?;
        client.subscribe(filter, 1).map(|()| client)
    };
    let (mut small, mut large) =
        (subscriber("small", "$share/g/small")?, subscriber("large", "large")?);
    offer(node, "small", 0..200)?;
    offer(node, "large", 0..400)?;
    ensure!(node.metric(EVICTED)? < 1.0, "messages were evicted while there was room");
    offer(node, "large", 400..1_000)?;
    large.read_publish()?;
    assert_eq!(large.read_until_closed()?, Some(QUOTA_EXCEEDED));
    for number in 0..200 {
        ensure!(small.payload()? == message(number), "message {number} is missing");
    }
    Ok(())
}

#[test]
fn group_whose_members_in_two_homes_are_full_loses_nothing() -> Result<()> {
    let config = Some("mqtt.max_inflight = 1".to_owned());
    let cluster = Cluster::start_with("room", 2, &NodeOptions { config, ..Default::default() })?;
    let mut members = Vec::new();
    for (number, node) in cluster.nodes.iter().enumerate() {
        members.push(Client::simple(node.mqtt_port(), &format!("member-{number}"))?);
        members[number].subscribe("$share/g/jobs", 1)?;
    }
    // The base size of each member is about 85 messages.
    let mut source = Client::simple(cluster.nodes[0].mqtt_port(), "source")?;
    for number in 0..250 {
        assert_eq!(source.publish("jobs", &message(number), 1)?, 0);
    }
    let mut received = Vec::new();
    members.iter_mut().try_for_each(|member| member.read_until_silence(&mut received))?;
    received.sort_unstable();
    ensure!(received.iter().cloned().eq((0..250).map(message)), "{} arrived", received.len());
    Ok(())
}
