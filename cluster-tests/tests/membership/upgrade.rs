//! Opens a small data folder written by 0.1.0, with a Raft log and snapshot, a session journal and
//! a link buffer. `compat/check_data.py`, which needs Python, checks every release thoroughly.
//! Also checks that a release leaves an upgraded folder alone.

use std::process::Command;

use cluster_tests::client::Client;
use cluster_tests::harness::links::metrics_become;
use cluster_tests::harness::{WAIT_TIMEOUT, tools};

use crate::node;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/membership/data/0.1.0.tar.gz");
/// Number of messages in the archived link buffer.
const WAITING: u64 = 3;

#[test]
fn node_starts_from_a_data_folder_written_by_the_first_release() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut node = node(dir.path(), 1, "a", &["--dev"])?;
    std::fs::create_dir_all(node.data_dir())?;
    let unpacked =
        Command::new("tar").args(["-xzf", ARCHIVE, "-C"]).arg(node.data_dir()).status()?;
    anyhow::ensure!(unpacked.success(), "tar -xzf {ARCHIVE}: {unpacked}");
    node.start()?;
    let cluster = node.rest().get("/cluster")?.expect(200)?;
    assert_eq!(cluster["description"], "0 of n1@127.0.0.1", "an entry after the snapshot");
    // Check the retained message and the link buffer, but not the journal's session, which has
    // expired. That the node started shows that it could read the journal.
    let mut client = Client::simple(node.mqtt_port(), "reader")?;
    client.subscribe("r", 1)?;
    assert_eq!(client.payload()?, b"retained");
    let waiting = |metrics: &serde_json::Value| metrics["forwarding"]["queuing"] == WAITING;
    metrics_become(&node, "b", waiting).map(drop)
}

#[test]
fn last_release_refuses_an_upgraded_data_folder_before_it_opens_any_store() -> anyhow::Result<()> {
    let Some(release) = tools::released("0.5.0")? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let mut node = node(dir.path(), 1, "a", &["--dev"])?;
    node.options.program = Some(release.clone());
    node.start()?;
    node.stop()?;
    node.options.program = None;
    node.start()?;
    node.stop()?;

    node.options.program = Some(release);
    node.spawn()?;
    let (_, log) = node.wait_exit(WAIT_TIMEOUT)?;
    anyhow::ensure!(log.contains("identity was written by a newer version"), "{log}");
    node.options.program = None;
    node.start()
}
