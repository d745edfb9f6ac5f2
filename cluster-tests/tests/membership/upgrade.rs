//! A small data folder of 0.1.0 opens: a Raft log with a snapshot, a session journal and the buffer of
//! a link. The thorough check of every release is `compat/check_data.py`, which needs Python.

use std::process::Command;

use cluster_tests::client::Client;
use cluster_tests::harness::links::metrics_become;

use crate::node;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/membership/data/0.1.0.tar.gz");
/// Messages in the link's buffer.
const WAITING: u64 = 3;

#[test]
fn a_data_folder_of_the_first_release_is_read() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut node = node(dir.path(), 1, "a", &["--dev"])?;
    std::fs::create_dir_all(node.data_dir())?;
    let unpacked =
        Command::new("tar").args(["-xzf", ARCHIVE, "-C"]).arg(node.data_dir()).status()?;
    anyhow::ensure!(unpacked.success(), "tar -xzf {ARCHIVE}: {unpacked}");
    node.start()?;
    let cluster = node.rest().get("/cluster")?.expect(200)?;
    assert_eq!(cluster["description"], "0 of n1@127.0.0.1", "an entry behind the snapshot");
    // The journal was read, else the node would not have started; its session has ended since, by time.
    let mut client = Client::simple(node.mqtt_port(), "reader")?;
    client.subscribe("r", 1)?;
    assert_eq!(client.payload()?, b"retained");
    let waiting = |metrics: &serde_json::Value| metrics["forwarding"]["queuing"] == WAITING;
    metrics_become(&node, "b", waiting).map(drop)
}
