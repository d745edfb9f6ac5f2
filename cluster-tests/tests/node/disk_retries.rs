//! What a node does when its disk, or that of a peer, refuses a write or a sync.

use std::time::Duration;

use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually};

/// Sets the fail point `actions` for all later disk writes of `node`.
pub(crate) fn disk(node: &Node, actions: &str) -> anyhow::Result<()> {
    node.fail_point("disk::write", actions)
}

// Regression test: a node retries sending to a peer with a full disk, and must not add duplicates.
#[test]
fn retries_against_a_full_disk_deliver_each_message_once() -> anyhow::Result<()> {
    const MESSAGES: u8 = 10;
    let cluster = Cluster::start_with("trio", 3, &NodeOptions::without_copies())?;
    let leader = cluster.leader()?;
    let (full, other) = (&cluster.nodes[(leader + 1) % 3], &cluster.nodes[(leader + 2) % 3]);
    let connect = |name: &str| Connect::new(name).persistent();
    let (mut stays, _) = Client::connect(full.mqtt_port(), &connect("stays"))?;
    let (mut away, _) = Client::connect(full.mqtt_port(), &connect("away"))?;
    for client in [&mut stays, &mut away] {
        client.subscribe("q/#", 2)?;
    }
    away.disconnect()?;
    disk(full, "return(full)")?;
    let mut publisher = Client::simple(other.mqtt_port(), "pub")?;
    for number in 0..MESSAGES {
        for qos in [1, 2] {
            publisher.publish(&format!("q/{qos}"), &[number, qos], qos)?;
        }
    }
    // Keep the disk full for several retries of the sending node, which come every 500 ms.
    std::thread::sleep(Duration::from_secs(2));
    disk(full, "off")?;
    let mut away = eventually(Duration::from_secs(20), || {
        Ok(Client::connect(full.mqtt_port(), &connect("away"))?.0)
    })?;
    let expected = |qos| (0..MESSAGES).map(|number| vec![number, qos]).collect::<Vec<_>>();
    for (name, client) in [("stays", &mut stays), ("away", &mut away)] {
        let mut got: Vec<Vec<u8>> = Vec::new();
        while got.len() < 2 * usize::from(MESSAGES) {
            got.push(client.payload()?);
        }
        got.extend(client.payloads_until_silence()?);
        for qos in [1, 2] {
            let of: Vec<_> = got.iter().filter(|payload| payload[1] == qos).cloned().collect();
            assert_eq!(of, expected(qos), "{name}, QoS {qos}");
        }
    }
    Ok(())
}

// Regression test: members that could not store a message counted as full, so the group dropped it.
#[test]
fn shared_group_on_a_full_disk_gets_every_acknowledged_message() -> anyhow::Result<()> {
    let cluster = Cluster::start_with("one", 1, &NodeOptions::without_copies())?;
    let node = &cluster.nodes[0];
    let connect = || Client::connect(node.mqtt_port(), &Connect::new("member").persistent());
    let (mut member, _) = connect()?;
    member.subscribe("$share/g/q", 1)?;
    member.disconnect()?;
    let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
    disk(node, "return(full)")?;
    for number in 0..5 {
        assert_eq!(publisher.publish("q", &[number], 1)?, 0x97, "message {number}");
    }
    disk(node, "off")?;
    // The Raft log and the journal each notice the free space at their own next retry.
    eventually(Duration::from_secs(20), || {
        let raft = node.rest().get("/debug/state")?.expect(200)?;
        anyhow::ensure!(raft["disk_full"] == false, "the Raft log is still blocked");
        anyhow::ensure!(publisher.publish("q", b"last", 1)? == 0, "still refused");
        Ok(())
    })?;
    let (mut member, _) = connect()?;
    while member.payload()? != b"last" {}
    Ok(())
}

#[test]
fn refused_qos_2_message_for_a_spilled_queue_arrives_once() -> anyhow::Result<()> {
    let mut options = NodeOptions::without_copies();
    options.env.push(("SPANMQ_MQTT__MAX_MQUEUE_LEN".into(), "2".into()));
    options.env.push(("SPANMQ_LIMITS__SESSION_STORED_MESSAGES".into(), "100".into()));
    let cluster = Cluster::start_with("trio", 3, &options)?;
    let leader = cluster.leader()?;
    let (full, other) = (&cluster.nodes[(leader + 1) % 3], &cluster.nodes[(leader + 2) % 3]);
    let connect = |name: &str| Client::connect(full.mqtt_port(), &Connect::new(name).persistent());
    // One client reads its queue while the disk is full, and the other after the retry.
    let ((mut early, _), (mut late, _)) = (connect("early")?, connect("late")?);
    early.subscribe("q", 2)?;
    late.subscribe("q", 2)?;
    late.disconnect()?;
    let mut publisher = Client::simple(other.mqtt_port(), "pub")?;
    for number in 0..60 {
        if number == 50 {
            disk(full, "return(full)")?;
        }
        assert_eq!(publisher.publish("q", &[number], 2)?, 0);
    }
    let read = |client: &mut Client, mut numbers: std::ops::Range<u8>| {
        numbers.try_for_each(|number| client.payload().map(|it| assert_eq!(it, [number])))
    };
    read(&mut early, 0..50)?;
    disk(full, "off")?;
    read(&mut early, 50..60)?;
    let (mut late, _) = eventually(Duration::from_secs(20), || connect("late"))?;
    read(&mut late, 0..60)?;
    assert!(
        early.payloads_until_silence()?.is_empty() && late.payloads_until_silence()?.is_empty()
    );
    Ok(())
}

/// Creates a session that queues the topic `q`. Returns its CONNECT, and a publisher.
fn keeper_and_publisher(node: &Node) -> anyhow::Result<(Connect, Client)> {
    let keeper = Connect::new("keeper").persistent();
    let (mut client, _) = Client::connect(node.mqtt_port(), &keeper)?;
    client.subscribe("q", 1)?;
    client.disconnect()?;
    Ok((keeper, Client::simple(node.mqtt_port(), "pub")?))
}

#[test]
fn failed_sync_ends_the_node_with_its_cause_and_the_restart_loses_nothing() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("sync", 1)?;
    let node = &mut cluster.nodes[0];
    node.disable_log_check();
    let (keeper, mut publisher) = keeper_and_publisher(node)?;
    assert_eq!(publisher.publish("q", b"before", 1)?, 0);
    // A background sync may end the node before it has answered either of these.
    let _ = node.fail_point("disk::sync", "1*return(broken)");
    let _ = publisher.publish("q", b"during", 1);
    let (code, log) = node.wait_exit(Duration::from_secs(20))?;
    assert_eq!(code, Some(70), "{log}");
    assert!(log.contains("has failed to sync") && !log.contains("is full"), "{log}");
    node.start()?;
    assert_eq!(Client::connect(node.mqtt_port(), &keeper)?.0.payload()?, b"before");
    Ok(())
}

#[test]
fn sync_without_space_is_a_full_disk_from_which_the_node_recovers() -> anyhow::Result<()> {
    for durability in ["local", "local_fsync"] {
        let config = Some(format!("durability = {durability}"));
        let options = NodeOptions { config, ..NodeOptions::default() };
        let mut cluster = Cluster::start_with("no-space", 1, &options)?;
        let node = &mut cluster.nodes[0];
        node.disable_log_check();
        let (keeper, mut publisher) = keeper_and_publisher(node)?;
        node.fail_point("disk::sync", "return(full)")?;
        let id = publisher.send_publish("q", b"during", 1, true, &[])?;
        eventually(WAIT_TIMEOUT, || node.rest().get("/alarms")?.expect_text(200, "disk_full"))?;
        node.fail_point("disk::sync", "off")?;
        let is_refused = publisher.finish_publish(id, 1)? == 0x97;
        eventually(WAIT_TIMEOUT, || node.rest().get("/readyz")?.expect_text(200, "ok"))?;
        assert_eq!(publisher.publish_retained("q", b"after", 1)?, 0);
        node.kill();
        node.start()?;
        let (mut client, _) = Client::connect(node.mqtt_port(), &keeper)?;
        // A refused message is kept only if it was queued before the journal's first failure.
        let first = client.payload()?;
        if !is_refused || first != b"after" {
            assert_eq!([first, client.payload()?], [&b"during"[..], b"after"], "{durability}");
        }
    }
    Ok(())
}
