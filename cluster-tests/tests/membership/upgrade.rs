//! What a release has stored, later ones read: data folders of earlier releases are kept as they were.
//! Each holds a Raft log with a snapshot, a session journal and the buffer of a link.
//!
//! `UPDATE=1` adds the folder of the present version. The folder of a release is never made anew.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{Setup, linked, metrics_become, routes_learnt};
use cluster_tests::harness::{Node, NodeOptions, eventually};
use serde_json::json;

use crate::{SETTLE, name, write};

const WAITING: u64 = 3;

fn kept() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/membership/data")
}

fn tar(words: &[&str], archive: &Path, folder: &Path) -> anyhow::Result<()> {
    let done =
        Command::new("tar").args(words).arg(archive).arg("-C").arg(folder).arg(".").status()?;
    anyhow::ensure!(done.success(), "tar {words:?} {}: {done}", archive.display());
    Ok(())
}

/// A folder with something in every store, as this version writes it.
fn make(archive: &Path) -> anyhow::Result<()> {
    let (mut a, mut b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let mut remote = Client::simple(b.nodes[0].mqtt_port(), "remote")?;
    remote.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    b.nodes[0].kill();
    let port = a.nodes[0].mqtt_port();
    let (mut client, _) = Client::connect(port, &Connect::new("keeper").persistent())?;
    client.subscribe("q", 1)?;
    client.disconnect()?;
    let mut publisher = Client::simple(port, "p")?;
    assert_eq!(publisher.publish("q", b"kept", 1)?, 0);
    assert!(publisher.publish_retained("r", b"retained", 1)? < 0x80);
    for _ in 0..WAITING {
        assert_eq!(publisher.publish("g/1", b"across", 1)?, 0);
    }
    a.nodes[0].rest().post("/debug/snapshot", &json!({}))?.expect(204)?;
    eventually(SETTLE, || {
        let folder = a.nodes[0].data_dir().join("raft/snapshots");
        std::fs::read_dir(folder)?.next().context("no snapshot yet")?.map(drop).map_err(Into::into)
    })?;
    write(&a.nodes[0], 1)?;
    a.nodes[0].stop()?;
    std::fs::create_dir_all(kept())?;
    tar(&["-czf"], archive, &a.nodes[0].data_dir())
}

#[test]
fn a_data_folder_of_each_release_is_read() -> anyhow::Result<()> {
    let present = kept().join(format!("{}.tar.gz", env!("CARGO_PKG_VERSION")));
    if std::env::var_os("UPDATE").is_some() && !present.exists() {
        make(&present)?;
    }
    let mut archives = std::fs::read_dir(kept())?.map(|entry| Ok(entry?.path()));
    let archives: Vec<PathBuf> = archives.by_ref().collect::<anyhow::Result<_>>()?;
    anyhow::ensure!(archives.contains(&present), "run with UPDATE=1 to keep {}", present.display());
    archives
        .iter()
        .try_for_each(|archive| is_read(archive).with_context(|| archive.display().to_string()))
}

fn is_read(archive: &Path) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let options = NodeOptions {
        name: name(1),
        cluster: "a".to_owned(),
        flags: vec!["--dev".to_owned()],
        ..NodeOptions::default()
    };
    let mut node = Node::new(dir.path(), options)?;
    std::fs::create_dir_all(node.data_dir())?;
    tar(&["-xzf"], archive, &node.data_dir())?;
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
