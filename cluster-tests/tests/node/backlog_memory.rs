//! A backlog on disk does not fill a node's memory, and a node whose memory is full still lets its
//! consumers drain their queues (L10).

use anyhow::ensure;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually};

const PAYLOAD_BYTES: usize = 100_000;
const SERVER_BUSY: u8 = 0x89;

fn start(name: &str, config: &str) -> anyhow::Result<Cluster> {
    let options = NodeOptions { config: Some(config.to_owned()), ..NodeOptions::default() };
    Cluster::start_with(name, 1, &options)
}

fn resume(node: &Node, client_id: &str) -> anyhow::Result<Client> {
    Ok(Client::connect(node.mqtt_port(), &Connect::new(client_id).persistent())?.0)
}

/// Creates an offline session that subscribes to its client ID, and queues `count` messages for it.
fn queue(node: &Node, client_id: &str, count: u8) -> anyhow::Result<()> {
    let mut reader = resume(node, client_id)?;
    reader.subscribe(client_id, 1)?;
    reader.disconnect()?;
    let mut source = Client::simple(node.mqtt_port(), "source")?;
    for number in 0..count {
        let code = source.publish(client_id, &vec![number; PAYLOAD_BYTES], 1)?;
        ensure!(code == 0, "message {number} for {client_id} got {code:#x}");
    }
    Ok(())
}

fn drain(reader: &mut Client, count: u8) -> anyhow::Result<()> {
    for number in 0..count {
        ensure!(reader.payload()? == vec![number; PAYLOAD_BYTES], "message {number} is wrong");
    }
    Ok(())
}

fn connack_code(node: &Node, connect: &Connect) -> anyhow::Result<u8> {
    Ok(Client::open(node.mqtt_port(), connect.version)?.handshake(connect)?.outcome().1)
}

#[test]
fn backlog_larger_than_the_memory_is_accepted_and_delivered() -> anyhow::Result<()> {
    let mut cluster = start("backlog-memory", "limits.memory_bytes = 128MB")?;
    let node = &mut cluster.nodes[0];
    let readers = Vec::from_iter((0..20).map(|number| format!("reader-{number}")));
    readers.iter().try_for_each(|reader| queue(node, reader, 75))?;
    assert!(node.metric("spanmq_queue_unloads_total")? > 0.0);
    let (before, after) = readers.split_at(10);
    before.iter().try_for_each(|reader| drain(&mut resume(node, reader)?, 75))?;
    node.kill();
    node.start()?;
    after.iter().try_for_each(|reader| drain(&mut resume(node, reader)?, 75))
}

#[test]
fn consumers_that_never_acknowledge_do_not_block_the_reads_of_another() -> anyhow::Result<()> {
    let mut cluster = start("backlog-deaf", "limits.memory_bytes = 192MB")?;
    let node = &mut cluster.nodes[0];
    // Together they hold more than the 6 MB that the node reads ahead.
    let deaf = Vec::from_iter((0..30).map(|number| format!("deaf-{number}")));
    deaf.iter().try_for_each(|client_id| queue(node, client_id, 5))?;
    queue(node, "reader", 20)?;
    node.stop()?;
    node.start()?;
    let deaf = deaf.iter().map(|it| resume(node, it)).collect::<anyhow::Result<Vec<_>>>()?;
    drain(&mut resume(node, "reader")?, 20)?;
    drop(deaf);
    Ok(())
}

#[test]
fn node_with_high_memory_admits_only_the_work_that_relieves_it() -> anyhow::Result<()> {
    let mut cluster = start("backlog-high", "")?;
    let node = &mut cluster.nodes[0];
    for (client_id, count) in [("reader", 10), ("discarder", 1), ("kicked", 1), ("idle", 0)] {
        queue(node, client_id, count)?;
    }
    Client::simple(node.mqtt_port(), "source")?.publish_retained("kept", b"value", 1)?;
    node.stop()?;
    // No node fits below this mark.
    node.write_config("limits { memory_bytes = 256MB, memory_high_percent = 1 }")?;
    node.spawn()?;
    eventually(WAIT_TIMEOUT, || {
        let answer = node.rest().get("/readyz")?;
        ensure!(answer.status == 503 && answer.text.contains("memory"), "{}", answer.text);
        Ok(())
    })?;

    assert_eq!(connack_code(node, &Connect::new("newcomer"))?, SERVER_BUSY);
    assert_eq!(connack_code(node, &Connect::new("idle").persistent())?, SERVER_BUSY);
    assert_eq!(connack_code(node, &Connect::new("discarder"))?, 0);
    node.rest().delete("/clients/kicked")?.expect(204)?;
    let mut reader = resume(node, "reader")?;
    drain(&mut reader, 10)?;
    assert_eq!(reader.publish("reader", b"new", 1)?, 0x97);
    assert_eq!(reader.publish_retained("never-kept", b"", 1)?, 0x97);
    assert!(reader.publish_retained("kept", b"", 1)? < 0x80);
    Ok(())
}
