//! Backlogs stop at the reserve of a disk, and the work that frees it goes on (decision 50).

use std::path::Path;

use anyhow::{bail, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::damage::SmallDisk;
use crate::disk_retries::disk;

pub(crate) const QUOTA_EXCEEDED: u8 = 0x97;
const MESSAGE_BYTES: usize = 100_000;

/// A cluster whose nodes have disks of these sizes.
pub(crate) fn cluster_on(megabytes: &[u32]) -> anyhow::Result<Option<(Vec<SmallDisk>, Vec<Node>)>> {
    let (mut disks, mut nodes) = (Vec::new(), Vec::<Node>::new());
    for (number, size) in (1..).zip(megabytes) {
        let Some(disk) = SmallDisk::new(*size)? else { return Ok(None) };
        let flags = match nodes.first() {
            None => vec!["--dev".into(), "--init".into()],
            Some(it) => vec!["--dev".into(), "--join".into(), it.addresses().cluster.to_string()],
        };
        let name = format!("n{number}@127.0.0.1");
        let options = NodeOptions { name, cluster: "small".into(), flags, ..Default::default() };
        let mut node = Node::new(&disk.path().join("node"), options)?;
        node.start()?;
        nodes.push(node);
        disks.push(disk);
    }
    nodes.iter().try_for_each(Node::wait_for_copies)?;
    Ok(Some((disks, nodes)))
}

pub(crate) fn resume(node: &Node, name: &str) -> anyhow::Result<Client> {
    let connect = Connect::new(name).persistent();
    eventually(WAIT_TIMEOUT, || Ok(Client::connect(node.mqtt_port(), &connect)?.0))
}

pub(crate) fn offline_session(node: &Node, name: &str) -> anyhow::Result<()> {
    let mut client = resume(node, name)?;
    client.subscribe(name, 1)?;
    client.disconnect()
}

pub(crate) fn message(number: u16) -> Vec<u8> {
    number.to_be_bytes().repeat(MESSAGE_BYTES / 2)
}

/// Publishes numbered messages until one is refused, and returns how many were acknowledged.
pub(crate) fn fill(node: &Node, topic: &str) -> anyhow::Result<u16> {
    let mut publisher = Client::simple(node.mqtt_port(), "filler")?;
    for number in 0..1_000 {
        match publisher.publish(topic, &message(number), 1)? {
            0 => {}
            QUOTA_EXCEEDED if number > 100 => return Ok(number),
            code => bail!("message {number} got {code:#x}"),
        }
    }
    bail!("no message was refused")
}

/// Fetches the numbered messages in order. The home may move meanwhile, which repeats some.
pub(crate) fn drain(node: &Node, name: &str, count: u16) -> anyhow::Result<Client> {
    let mut consumer = resume(node, name)?;
    let (mut next, mut reconnects) = (0, 0);
    while next < count {
        match consumer.payload() {
            Ok(payload) if payload == message(next) => next += 1,
            Ok(payload) => ensure!(payload < message(next), "message {next} is missing"),
            Err(_) if reconnects < 3 => {
                (consumer, reconnects) = (resume(node, name)?, reconnects + 1);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(consumer)
}

pub(crate) fn accepts_again(node: &Node, topic: &str) -> anyhow::Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let code = Client::simple(node.mqtt_port(), "again")?.publish(topic, b"again", 1)?;
        ensure!(code == 0, "refused with {code:#x}");
        Ok(())
    })
}

pub(crate) fn expect_alarms(node: &Node, texts: &[&str]) -> anyhow::Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let alarms = node.rest().get("/alarms")?.expect(200)?.to_string();
        ensure!(texts.iter().all(|text| alarms.contains(text)), "{alarms}");
        Ok(())
    })
}

fn bytes_in(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_in(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

fn shrinks_to(node: &Node, folders: &[&str], megabytes: u64) -> anyhow::Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let bytes: u64 = folders.iter().map(|it| bytes_in(&node.data_dir().join(it))).sum();
        ensure!(bytes <= megabytes << 20, "{folders:?} still have {bytes} bytes");
        Ok(())
    })
}

/// Checks the work that needs no new space for messages. The session `away` has its home on `node`.
fn other_work_goes_on(node: &Node, other: &Node) -> anyhow::Result<()> {
    ensure!(node.rest().get("/readyz")?.status == 200, "a load balancer would keep consumers out");
    let mut listener = Client::simple(node.mqtt_port(), "listener")?;
    listener.subscribe("live", 1)?;
    let mut publisher = Client::simple(other.mqtt_port(), "publisher")?;
    for qos in [0, 1] {
        publisher.publish("live", &[qos], qos)?;
        assert_eq!(listener.payload()?, [qos]);
    }
    // The next connection of a client waits for its will.
    for is_retained in [true, false, true] {
        let device = Connect::new("device").will("away", b"will", 1, is_retained);
        drop(Client::connect(node.mqtt_port(), &device)?);
    }
    assert_ne!(publisher.publish_retained("kept", b"", 1)?, QUOTA_EXCEEDED);
    let link = json!({"name": "far", "server": "127.0.0.1:1", "topics": [], "enable": false});
    node.rest().post("/cluster/links", &link)?.expect(201).map(drop)
}

#[test]
fn backlog_that_fills_all_disks_drains_after_a_restart() -> anyhow::Result<()> {
    let Some((_disks, mut nodes)) = cluster_on(&[40, 40, 40])? else { return Ok(()) };
    offline_session(&nodes[0], "away")?;
    let count = fill(&nodes[1], "away")?;
    expect_alarms(&nodes[2], &["disk_reserve_reached", "disk_filling", "queues: \\\"away\\\""])?;
    other_work_goes_on(&nodes[0], &nodes[1])?;
    nodes[0].kill();
    nodes[0].start()?;
    let _consumer = drain(&nodes[2], "away", count)?;
    accepts_again(&nodes[1], "away")?;
    nodes.iter().try_for_each(|node| shrinks_to(node, &["sessions", "homes"], 8))?;
    Ok(())
}

#[test]
fn primary_with_a_large_disk_stops_at_the_reserve_of_its_mirrors() -> anyhow::Result<()> {
    let Some((_disks, nodes)) = cluster_on(&[400, 32, 32])? else { return Ok(()) };
    offline_session(&nodes[0], "away")?;
    let count = fill(&nodes[0], "away")?;
    let _consumer = drain(&nodes[0], "away", count)?;
    accepts_again(&nodes[0], "away")?;
    ensure!(nodes.iter().all(|node| !node.log().contains("the disk is full")));
    Ok(())
}

#[test]
fn node_with_the_only_small_disk_gives_up_its_home_and_its_copy() -> anyhow::Result<()> {
    let Some((_disks, nodes)) = cluster_on(&[400, 400, 32])? else { return Ok(()) };
    offline_session(&nodes[2], "away")?;
    let mut publisher = Client::simple(nodes[0].mqtt_port(), "publisher")?;
    for number in 0..400 {
        assert_eq!(publisher.publish("away", &message(number), 1)?, 0, "{number}");
    }
    ensure!(!nodes[2].log().contains("the disk is full"));
    let _consumer = drain(&nodes[0], "away", 400)?;
    nodes[0].wait_for_copies()?;
    Ok(())
}

#[test]
fn retained_messages_stop_at_the_reserve_and_can_be_deleted() -> anyhow::Result<()> {
    let Some((_disks, nodes)) = cluster_on(&[40])? else { return Ok(()) };
    let mut publisher = Client::simple(nodes[0].mqtt_port(), "publisher")?;
    let mut retain =
        |topic: u16, payload: &[u8]| publisher.publish_retained(&format!("t/{topic}"), payload, 1);
    let mut count = 0;
    while retain(count, &message(count))? != QUOTA_EXCEEDED {
        count += 1;
    }
    for topic in 0..count {
        assert_eq!(retain(topic, b"")?, 0x10);
    }
    ensure!(!nodes[0].log().contains("the disk is full"));
    Ok(())
}

#[test]
fn link_buffer_stops_before_the_reserve_and_frees_its_files() -> anyhow::Result<()> {
    let Some((disks, nodes)) = cluster_on(&[40])? else { return Ok(()) };
    let mut remote = Cluster::start("remote", 1)?;
    offline_session(&remote.nodes[0], "away")?;
    let server = format!("127.0.0.1:{}", remote.nodes[0].mqtt_port());
    let link = json!({
        "name": "remote", "server": server, "protocol": "mqtt", "topics": [], "send": ["away"],
        "buffer": {"overflow": "reject_qos1"},
    });
    remote.nodes[0].stop()?;
    nodes[0].rest().post("/cluster/links", &link)?.expect(201)?;
    accepts_again(&nodes[0], "away")?;
    let count = fill(&nodes[0], "away")?;
    // Only another file takes the disk to its reserve of 10 MB. The alarm still names the buffer.
    disks[0].leave_free(9 << 20)?;
    expect_alarms(&nodes[0], &["disk_filling", "links/"])?;
    remote.nodes[0].start()?;
    let mut consumer = resume(&remote.nodes[0], "away")?;
    while eventually(WAIT_TIMEOUT, || consumer.payload())? != message(count - 1) {}
    shrinks_to(&nodes[0], &["links"], 1)?;
    accepts_again(&nodes[0], "away")?;
    Ok(())
}

// P2: the mirror does not know the message's ID, so the retry gets a new one.
#[test]
fn qos_2_publish_that_a_full_disk_cannot_record_arrives_once() -> anyhow::Result<()> {
    let cluster = Cluster::start("once", 3)?;
    let mut subscriber = resume(&cluster.nodes[0], "subscriber")?;
    subscriber.subscribe("sales", 2)?;
    let mut publisher = resume(&cluster.nodes[2], "till")?;
    assert_eq!(publisher.publish("sales", b"first", 2)?, 0);
    assert_eq!(subscriber.payload()?, b"first");
    disk(&cluster.nodes[2], "return(full)")?;
    publisher.send_publish("sales", b"second", 2, false, &[])?;
    publisher.expect_close(WAIT_TIMEOUT)?;
    assert_eq!(resume(&cluster.nodes[1], "till")?.publish("sales", b"second", 2)?, 0);
    assert_eq!(subscriber.payload()?, b"second");
    subscriber.expect_silence()
}
