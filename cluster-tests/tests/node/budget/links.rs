//! A link's buffer stops before the reserve of its disk, and drains even at the reserve.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::Client;
use cluster_tests::harness::links::{ACL, metrics_become, routes_learnt};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually, free_port};
use serde_json::{Value, json};

use super::{BELOW_RESERVE_BYTES, DISK_MEGABYTES, exchange};
use crate::damage::{SmallDisk, node_on};
use crate::disk_reserve::{QUOTA_EXCEEDED, expect_alarms, fill, message, offline_session, resume};

const LINK: &str = "remote";
/// These messages are half as large again as the disk.
const OFFERED: u16 = 600;
/// The backlog of each of two linked clusters is about as large as the reserve.
const BACKLOG: u16 = 100;

/// A field of `buffer` in the metrics of a link.
fn buffer(node: &Node, link: &str, field: &str) -> Result<u64> {
    let metrics = metrics_become(node, link, |_| true)?;
    metrics["buffer"][field].as_u64().with_context(|| format!("no buffer.{field} in {metrics:#}"))
}

/// Whether `text` has a number of megabytes that is within a fifth of `bytes`.
fn names_size(text: &str, bytes: u64) -> bool {
    text.match_indices('M').any(|(at, _)| {
        let mut numbers = text[..at].trim_end().rsplit(|c: char| !c.is_ascii_digit() && c != '.');
        let megabytes = numbers.next().and_then(|it| it.parse::<f64>().ok());
        megabytes.is_some_and(|it| (it * 1e6 / bytes as f64 - 1.0).abs() < 0.2)
    })
}

fn expect_limit_is_shown(node: &Node) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let (limit, held) = (buffer(node, LINK, "limit_bytes")?, buffer(node, LINK, "bytes")?);
        // Twice the reserve stays free, which is half of the disk.
        ensure!((8 << 20..=21 << 20).contains(&limit), "the limit is {limit}");
        ensure!(held.abs_diff(limit) < limit / 4, "the buffer has {held} of {limit} bytes");
        let link = node.rest().get(&format!("/cluster/links/{LINK}"))?.expect(200)?;
        let alarms = node.rest().get("/alarms")?.expect(200)?;
        let alarm = format!("cluster_link_backlog:{LINK}");
        for (list, name) in [(&link["warnings"], "buffer_full"), (&alarms, alarm.as_str())] {
            let mut texts = list.as_array().into_iter().flatten().map(Value::to_string);
            let is_shown = texts.any(|text| text.contains(name) && names_size(&text, limit));
            ensure!(is_shown, "no {name} that names {limit} bytes in {list:#}");
        }
        Ok(())
    })
}

/// Overfills the buffer of a dead link, and checks local traffic meanwhile. Returns the numbers of
/// the messages that the link has taken.
fn overfill(node: &Node, camera: &mut Client, may_refuse: bool) -> Result<Vec<u16>> {
    let mut valve = resume(node, "valve")?;
    valve.subscribe("valve", 1)?;
    let mut switch = Client::simple(node.mqtt_port(), "switch")?;
    eventually(WAIT_TIMEOUT, || {
        ensure!(camera.publish("away", &message(0), 1)? == 0, "the link takes no message yet");
        Ok(())
    })?;
    let mut taken = vec![0];
    for number in 1..OFFERED {
        match camera.publish("away", &message(number), 1)? {
            0 => taken.push(number),
            code => ensure!(may_refuse && code == QUOTA_EXCEEDED, "{number} got {code:#x}"),
        }
        if number.is_multiple_of(20) {
            exchange(&mut switch, &mut valve, "valve", &number.to_be_bytes())?;
            let code = switch.publish_retained("state", &number.to_be_bytes(), 1)?;
            ensure!(code < 0x80, "a retained value got {code:#x} after message {number}");
        }
    }
    switch.subscribe("state", 1)?;
    assert_eq!(switch.payload()?, (OFFERED - 20).to_be_bytes());
    node.rest().get("/readyz")?.expect_text(200, "")?;
    Ok(taken)
}

fn dead_link_harms_only_itself(overflow: &str) -> Result<()> {
    let Some(disk) = SmallDisk::new(DISK_MEGABYTES)? else { return Ok(()) };
    let mut node = node_on(&disk, "")?;
    node.start()?;
    let mut cluster = Cluster::start(LINK, 1)?;
    let remote = &mut cluster.nodes[0];
    offline_session(remote, "away")?;
    remote.stop()?;
    let link = json!({
        "name": LINK, "server": format!("127.0.0.1:{}", remote.mqtt_port()), "protocol": "mqtt",
        "topics": [], "send": ["away"], "buffer": {"overflow": overflow},
    });
    node.rest().post("/cluster/links", &link)?.expect(201)?;
    let may_refuse = overflow == "reject_qos1";
    let mut camera = Client::simple(node.mqtt_port(), "camera")?;
    let mut taken = overfill(&node, &mut camera, may_refuse)?;
    expect_limit_is_shown(&node)?;

    let before = buffer(&node, LINK, "messages")?;
    disk.leave_free(BELOW_RESERVE_BYTES)?;
    expect_alarms(&node, &["9 MB free"])?;
    assert_eq!(buffer(&node, LINK, "messages")?, before);
    for number in OFFERED..OFFERED + 5 {
        taken.extend((camera.publish("away", &message(number), 1)? == 0).then_some(number));
    }
    let held = buffer(&node, LINK, "messages")?;
    // The last message that fitted may have been partly above the limit.
    ensure!(held + 1 >= before, "the buffer has shrunk from {before} to {held} messages");
    let dropped = taken.len().checked_sub(usize::try_from(held)?).context("too many messages")?;
    assert_eq!(dropped == 0, may_refuse, "{dropped} acknowledged messages were dropped");

    remote.start()?;
    let mut consumer = resume(remote, "away")?;
    for number in &taken[dropped..] {
        let payload = eventually(WAIT_TIMEOUT, || consumer.payload())?;
        ensure!(payload == message(*number), "message {number} is missing");
    }
    Ok(())
}

#[test]
fn dead_link_drops_its_oldest_messages_and_spares_local_clients() -> Result<()> {
    dead_link_harms_only_itself("drop_oldest")
}

#[test]
fn dead_link_refuses_its_publishers_and_spares_local_clients() -> Result<()> {
    dead_link_harms_only_itself("reject_qos1")
}

fn add_dead_link(node: &Node, name: &str) -> Result<()> {
    let server = free_port()?.to_string();
    let link =
        json!({"name": name, "server": server, "protocol": "mqtt", "topics": [], "send": [name]});
    node.rest().post("/cluster/links", &link)?.expect(201)?;
    eventually(WAIT_TIMEOUT, || buffer(node, name, "limit_bytes")).map(drop)
}

#[test]
fn new_link_gets_space_beside_a_full_buffer_that_does_not_shrink() -> Result<()> {
    let Some(disk) = SmallDisk::new(DISK_MEGABYTES)? else { return Ok(()) };
    let mut node = node_on(&disk, "")?;
    node.start()?;
    let mut camera = Client::simple(node.mqtt_port(), "camera")?;
    let mut offer = |link: &str, count| {
        (0..count).try_for_each(|number| camera.publish(link, &message(number), 1).map(drop))
    };
    add_dead_link(&node, "old")?;
    offer("old", OFFERED / 2)?;
    let before = buffer(&node, "old", "messages")?;
    add_dead_link(&node, "new")?;
    eventually(WAIT_TIMEOUT, || {
        let limit = buffer(&node, "new", "limit_bytes")?;
        ensure!(limit > 2 << 20, "the limit is {limit}");
        Ok(())
    })?;
    offer("new", 20)?;
    offer("old", 20)?;
    assert_eq!(buffer(&node, "new", "messages")?, 20);
    ensure!(buffer(&node, "old", "messages")? + 1 >= before, "the old buffer has shrunk");
    Ok(())
}

#[test]
fn sessions_that_fill_the_disk_leave_a_link_its_share() -> Result<()> {
    let Some(disk) = SmallDisk::new(DISK_MEGABYTES)? else { return Ok(()) };
    let mut node = node_on(&disk, "")?;
    node.start()?;
    add_dead_link(&node, LINK)?;
    metrics_become(&node, LINK, |it| it["buffer"]["limit_bytes"].as_u64() > Some(0))?;
    offline_session(&node, "away")?;
    fill(&node, "away")?;
    let mut camera = Client::simple(node.mqtt_port(), "camera")?;
    for number in 0..25 {
        assert_eq!(camera.publish(LINK, &message(number), 1)?, 0);
    }
    metrics_become(&node, LINK, |it| it["buffer"]["messages"] == 25).map(drop)
}

/// A cluster of one node, with an offline session whose client ID and topic are the cluster's name.
fn linkable(disk: &SmallDisk, name: &str) -> Result<Node> {
    let acl = disk.path().join("acl.conf");
    std::fs::write(&acl, ACL)?;
    let config = format!("authorization.sources = [{{type = file, path = \"{}\"}}]", acl.display());
    let options = NodeOptions {
        name: "n1@127.0.0.1".into(),
        cluster: name.into(),
        flags: vec!["--dev".into(), "--init".into()],
        config: Some(config),
        ..NodeOptions::default()
    };
    let mut node = Node::new(&disk.path().join("node"), options)?;
    node.start()?;
    offline_session(&node, name)?;
    Ok(node)
}

fn act_on_link(node: &Node, link: &str, action: &str) -> Result<()> {
    let path = format!("/cluster/links/link/{link}/{action}");
    node.rest().post(&path, &json!({}))?.expect(200).map(drop)
}

/// Receives the whole backlog in order. A message may be repeated.
fn receive_backlog(mut consumer: Client) -> Result<()> {
    let mut next = 0;
    while next < BACKLOG {
        let payload = consumer.payload().with_context(|| format!("message {next} is missing"))?;
        let is_next = payload == message(next);
        ensure!(is_next || (0..next).any(|it| payload == message(it)), "{next} was overtaken");
        next += u16::from(is_next);
    }
    Ok(())
}

#[test]
fn linked_clusters_that_are_both_at_the_reserve_drain_by_themselves() -> Result<()> {
    let Some(disk_a) = SmallDisk::new(DISK_MEGABYTES)? else { return Ok(()) };
    let Some(disk_b) = SmallDisk::new(DISK_MEGABYTES)? else { return Ok(()) };
    let (a, b) = (linkable(&disk_a, "a")?, linkable(&disk_b, "b")?);
    for (node, remote) in [(&a, &b), (&b, &a)] {
        let name = &node.options.cluster;
        let link = json!({
            "name": remote.options.cluster, "server": format!("127.0.0.1:{}", remote.mqtt_port()),
            "clientid": format!("clink-{name}-"), "topics": [name], "pool_size": 2,
        });
        node.rest().post("/cluster/links", &link)?.expect(201)?;
    }
    let halves = [(&a, "b", &disk_a), (&b, "a", &disk_b)];
    halves.iter().try_for_each(|(node, link, _)| routes_learnt(node, link, 1))?;
    for (node, link, disk) in halves {
        act_on_link(node, link, "pause")?;
        let mut publisher = Client::simple(node.mqtt_port(), "publisher")?;
        for number in 0..BACKLOG {
            assert_eq!(publisher.publish(link, &message(number), 1)?, 0, "{number}");
        }
        let held = buffer(node, link, "messages")?;
        ensure!(held > u64::from(BACKLOG) / 2, "the paused link has only {held} messages");
        disk.leave_free(BELOW_RESERVE_BYTES)?;
    }
    halves.iter().try_for_each(|(node, ..)| expect_alarms(node, &["9 MB free"]))?;

    let consumers = [resume(&a, "a")?, resume(&b, "b")?];
    let readers = consumers.map(|consumer| std::thread::spawn(move || receive_backlog(consumer)));
    halves.iter().try_for_each(|(node, link, _)| act_on_link(node, link, "resume"))?;
    readers.into_iter().try_for_each(|it| it.join().expect("a reader does not panic"))?;
    for (node, link, _) in halves {
        metrics_become(node, link, |it| it["buffer"]["messages"] == 0)?;
    }
    Ok(())
}
