//! With the default durability, messages reach the disk in the background.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use cluster_tests::chaos::damage::power_loss;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, NodeOptions, WAIT_TIMEOUT, eventually};

/// When the journal in `dir` was last synced. Fails if it has records that are not.
fn synced_at(dir: &Path) -> Result<SystemTime> {
    let segment = dir.join(format!("{:020}.seg", 0));
    let synced = segment.with_extension("synced");
    let length: u64 = fs::read_to_string(&synced)?.parse()?;
    ensure!(length == fs::metadata(&segment)?.len(), "only {length} bytes are synced");
    Ok(fs::metadata(synced)?.modified()?)
}

#[test]
fn queue_is_synced_in_the_background_and_an_idle_node_syncs_nothing() -> Result<()> {
    let mut options =
        NodeOptions { config: Some("sync_interval = 100ms".to_owned()), ..NodeOptions::default() };
    options.env.push(("FAILPOINTS".to_owned(), "disk::synced=return".to_owned()));
    let mut cluster = Cluster::start_with("box", 1, &options)?;
    let (node, connect) = (&mut cluster.nodes[0], Connect::new("reader").persistent());
    let (mut reader, _) = Client::connect(node.mqtt_port(), &connect)?;
    reader.subscribe("t", 1)?;
    reader.disconnect()?;
    let mut publisher = Client::simple(node.mqtt_port(), "publisher")?;
    for number in 0..20 {
        assert_eq!(publisher.publish("t", &[number], 1)?, 0);
    }
    let journal = node.data_dir().join("sessions");
    eventually(WAIT_TIMEOUT, || {
        let before = synced_at(&journal)?;
        std::thread::sleep(Duration::from_millis(500));
        ensure!(synced_at(&journal)? == before, "the idle journal was synced again");
        Ok(())
    })?;
    node.kill();
    power_loss(&node.data_dir())?;
    node.spawn()?;
    node.wait_ready()?;
    let (mut reader, _) = Client::connect(node.mqtt_port(), &connect)?;
    for number in 0..20 {
        assert_eq!(reader.payload()?, [number]);
    }
    Ok(())
}
