//! Upgrades: node by node to a higher feature level, and through the gate from an earlier cluster
//! protocol. `compat/check_upgrade.py` takes a real release through that gate.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use spanmq_raft::{RaftNode, RaftOptions, StartMode, UpgradeGate};
use spanmq_state::command::{FEATURES, FEATURES_MIN};
use tokio::net::TcpStream;

use crate::common::{Site, TIMEOUT, agree, eventually, holds, join, put, ready, three, value};

/// Makes a node that of a later release with the same cluster protocol.
fn newer(options: &mut RaftOptions) {
    options.announcement.features = FEATURES + 1;
}

fn level(node: &RaftNode) -> u32 {
    node.state().cluster().features()
}

async fn refusal(node: RaftNode) -> String {
    tokio::time::timeout(TIMEOUT, node.ready()).await.unwrap().unwrap_err()
}

#[tokio::test]
async fn release_with_the_same_protocol_is_installed_node_by_node() {
    let mut sites = ["a", "b", "c"].map(Site::new);
    let mut nodes = Vec::from(three(&sites).await);
    for site in &mut sites {
        nodes.remove(0).shutdown().await;
        put(&nodes[0], &site.name, "written meanwhile").await;
        assert_eq!(level(&nodes[0]), FEATURES, "a member is not upgraded yet");
        site.tune = newer;
        let upgraded = site.restart(StartMode::Wait).await;
        ready(&[&upgraded]).await;
        assert!(value(&upgraded, &site.name).is_some());
        nodes.push(upgraded);
    }
    holds("the level rises", || nodes.iter().all(|it| level(it) == FEATURES + 1)).await;
    agree(&Vec::from_iter(&nodes)).await;
}

#[tokio::test]
async fn older_node_is_refused_by_a_newer_cluster_and_joins_after_its_upgrade() {
    let (founder, mut site) = (Site::tuned("a", newer), Site::new("b"));
    // The older node is asking already, so it may arrive before the cluster has raised its level.
    let seeds = vec![format!("127.0.0.1:{}", founder.port)];
    let older = site.start(StartMode::Join { seeds, token: None, timeout: Some(TIMEOUT) });
    let first = founder.init();
    let reason = refusal(older).await;
    assert!(reason.contains("is too old for this cluster"), "{reason}");
    put(&first, "quorum", "kept").await;
    assert_eq!(first.status().members.len(), 1);

    site.tune = newer;
    ready(&[&site.restart(join(&[&first])).await]).await;
}

#[tokio::test]
async fn older_node_joins_through_a_newer_member_during_an_upgrade() {
    let sites = [Site::new("a"), Site::tuned("b", newer), Site::new("c")];
    let nodes = three(&sites).await;
    assert!(nodes.iter().all(|it| level(it) == FEATURES));
}

/// Makes the identity file that of a member below [`FEATURES_MIN`]. The level is its last byte.
fn lower_recorded_level(site: &Site) {
    let file = site.data_dir().join("raft/identity");
    let mut body = std::fs::read(&file).unwrap().split_off(4);
    *body.last_mut().unwrap() = u8::try_from(FEATURES_MIN - 1).unwrap();
    std::fs::write(file, [&crc32fast::hash(&body).to_le_bytes(), &body[..]].concat()).unwrap();
}

fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let contents = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => [(path.clone(), std::fs::read(path).unwrap())].into(),
    };
    paths.flat_map(contents).collect()
}

#[tokio::test]
async fn gate_changes_nothing_and_opens_for_a_majority() {
    let sites = ["a", "b", "c"].map(Site::new);
    let nodes = three(&sites).await;
    agree(&nodes.each_ref()).await;
    // The second member reads its voters from a snapshot, and the first from its log.
    nodes[1].snapshot().await.unwrap();
    let snapshots = sites[1].data_dir().join("raft/snapshots");
    let is_snapshot = |file: &PathBuf| file.extension().is_some_and(|it| it == "snap");
    let listed = || std::fs::read_dir(&snapshots).unwrap().map(|entry| entry.unwrap().path());
    holds("the snapshot is stored", || listed().any(|file| is_snapshot(&file))).await;
    for node in nodes {
        node.shutdown().await;
    }
    let gate = async |site: &Site| {
        lower_recorded_level(site);
        let opened = async || UpgradeGate::of(site.options(StartMode::Wait)).ok();
        eventually("the directory is free", opened).await.expect("no majority is known")
    };
    let (first, second) = (gate(&sites[0]).await, gate(&sites[1]).await);
    let (before, advice) = (sites.each_ref().map(|it| files(&it.data_dir())), first.advice());
    let first = tokio::spawn(first.pass());
    let address = ("127.0.0.1", sites[0].port);
    eventually("the gate listens", async || TcpStream::connect(address).await.ok()).await;
    assert!(advice().contains("(upgraded: a@test; no answer: b@test, c@test)"), "{}", advice());
    assert!(!first.is_finished());

    tokio::time::timeout(TIMEOUT, second.pass()).await.unwrap().unwrap();
    tokio::time::timeout(TIMEOUT, first).await.unwrap().unwrap().unwrap();
    assert!(before == sites.each_ref().map(|it| files(&it.data_dir())));

    let majority = [sites[0].start(StartMode::Wait), sites[1].start(StartMode::Wait)];
    ready(&majority.each_ref()).await;
    tokio::time::timeout(TIMEOUT, gate(&sites[2]).await.pass()).await.unwrap().unwrap();
    ready(&[&sites[2].start(StartMode::Wait)]).await;
}
