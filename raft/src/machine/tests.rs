//! Runs openraft's test suite for the log store and state machine, plus tests for cases that it
//! does not cover.

use std::{io, path::Path, sync::Arc};

use futures_util::{Stream, TryStreamExt as _};
use openraft::{
    EntryPayload, RaftLogReader, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftLogStorage, RaftLogStorageExt, RaftStateMachine},
    testing::log::{StoreBuilder, Suite},
};
use spanmq_state::command::{ClusterCommand, RouteChange, RouteCommand};
use spanmq_state::{Batch, Command};
use tempfile::TempDir;

use super::*;
use crate::{
    fatal::FatalHook,
    log::{LogOptions, LogStore, is_withheld},
    types::{Entry, Snapshot, SnapshotFile, TypeConfig, log_id},
};

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(TempDir, LogStore, StateMachine), openraft::StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let log = LogStore::open(&dir.path().join("raft"), &LogOptions::default()).unwrap();
        let machine = start_on(&log, dir.path(), FatalHook::default()).0;
        Ok((dir, log, machine))
    }
}

/// Starts a state machine whose payload store keeps nothing in memory.
fn start(dir: &Path, fatal: FatalHook) -> (StateMachine, Arc<Replica>) {
    let log = LogStore::open(&dir.join("unused log"), &LogOptions::default()).unwrap();
    start_on(&log, dir, fatal)
}

fn start_on(log: &LogStore, dir: &Path, fatal: FatalHook) -> (StateMachine, Arc<Replica>) {
    let payloads = PayloadStore::start(dir.join("retained.redb"), 0, fatal.clone()).unwrap();
    let loaded = load_newest(&dir.join("snapshots"), |new| payloads.add_and_wait(new)).unwrap();
    let (machine, replica, _) = StateMachine::new(loaded, log.reader(), payloads, fatal);
    (machine, replica)
}

fn machine(dir: &Path) -> (StateMachine, Arc<Replica>) {
    start(dir, FatalHook::default())
}

#[tokio::test]
async fn stores_pass_the_openraft_test_suite() {
    Suite::test_all(Builder).await.unwrap();
}

/// Entries to apply, for which no proposer waits.
fn stream<const N: usize>(
    entries: [Entry; N],
) -> impl Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin {
    futures_util::stream::iter(entries.map(|entry| Ok((entry, None))))
}

fn setting(index: u64, value: &str) -> Entry {
    let command = ClusterCommand::PutSetting { key: "a.b".into(), value: Some(value.into()) };
    Entry {
        log_id: log_id(1, 1, index),
        payload: EntryPayload::Normal(Batch::from(Command::Cluster(command))),
    }
}

/// Copies `sent` into the data folder `dir`, as a transfer does.
fn receive(sent: &Snapshot, dir: &Path) -> SnapshotFile {
    let path = dir.join("snapshots").join("received.tmp");
    std::fs::copy(&sent.snapshot.path, &path).unwrap();
    SnapshotFile::open(&path).unwrap()
}

async fn snapshot_of(machine: &mut StateMachine) -> Snapshot {
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap()
}

#[tokio::test]
async fn restarted_state_machine_loads_its_newest_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let (mut first, replica) = machine(dir.path());
    first.apply(stream([setting(1, "1")])).await.unwrap();
    snapshot_of(&mut first).await;
    let (_, digest) = replica.digest();
    first.apply(stream([setting(2, "2")])).await.unwrap();
    drop(first);
    let (mut again, replica) = machine(dir.path());
    assert_eq!(replica.digest(), (Some(log_id(1, 1, 1)), digest));
    assert_eq!(again.applied_state().await.unwrap().0, Some(log_id(1, 1, 1)));
    assert!(again.get_current_snapshot().await.unwrap().is_some());
}

#[tokio::test]
async fn damaged_snapshot_falls_back_to_an_older_one() {
    let dir = tempfile::tempdir().unwrap();
    let (mut first, _) = machine(dir.path());
    first.apply(stream([setting(1, "1")])).await.unwrap();
    snapshot_of(&mut first).await;
    first.apply(stream([setting(2, "2")])).await.unwrap();
    let newest = snapshot_of(&mut first).await.snapshot.path;
    let mut bytes = std::fs::read(&newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&newest, bytes).unwrap();
    let (mut again, _) = machine(dir.path());
    assert_eq!(again.applied_state().await.unwrap().0, Some(log_id(1, 1, 1)));
}

#[tokio::test]
async fn last_route_change_index_ignores_entries_that_change_no_route() {
    let dir = tempfile::tempdir().unwrap();
    let (mut machine, replica) = machine(dir.path());
    let route = |index| {
        let routes = vec![RouteChange::Add("t".into())];
        let all =
            RouteCommand::ReplaceNode { node: 1, incarnation: 1, part: 0, last: true, routes };
        Entry { payload: EntryPayload::Normal(Command::Route(all).into()), ..setting(index, "") }
    };
    let mut positions = Vec::new();
    for entry in [setting(0, "a"), route(1), setting(2, "b"), route(3)] {
        machine.apply(stream([entry])).await.unwrap();
        positions.push((*replica.routed().borrow(), *replica.applied().borrow()));
    }
    assert_eq!(positions, [(0, 1), (2, 2), (2, 3), (2, 4)]);
}

#[tokio::test]
async fn installing_a_snapshot_replaces_the_state_and_the_applied_index() {
    let (leader_dir, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut leader, leader_replica) = machine(leader_dir.path());
    leader.apply(stream([setting(7, "seven")])).await.unwrap();
    let sent = snapshot_of(&mut leader).await;
    let (mut follower, replica) = machine(dir.path());
    follower.apply(stream([setting(1, "one")])).await.unwrap();
    let mut events = replica.events(|_| false);
    follower.install_snapshot(&sent.meta, receive(&sent, dir.path())).await.unwrap();
    assert_eq!(replica.digest(), leader_replica.digest());
    assert_eq!(*replica.applied().borrow(), 8);
    assert_eq!(*replica.routed().borrow(), 8);
    assert_eq!(events.next().await, super::StateNotification::Missed);
    drop(follower);
    let (mut again, _) = machine(dir.path());
    assert_eq!(again.applied_state().await.unwrap().0, Some(log_id(1, 1, 7)));
}

/// openraft requests the purge while the snapshot is still being installed (`install_full_snapshot`).
#[tokio::test]
async fn log_purge_is_deferred_until_the_covering_snapshot_is_installed() {
    let (leader_dir, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut leader, _) = machine(leader_dir.path());
    leader.apply(stream([setting(7, "seven")])).await.unwrap();
    let sent = snapshot_of(&mut leader).await;
    let (mut follower, _) = machine(dir.path());
    let open = || LogStore::open(&dir.path().join("raft"), &LogOptions::default()).unwrap();
    let mut log = open().limit_purges_to(follower.snapshot());
    log.blocking_append((1..4).map(|index| setting(index, "old"))).await.unwrap();
    log.purge(log_id(1, 1, 7)).await.unwrap();
    assert_eq!(log.purged(), None, "a crash now would leave neither log nor snapshot");
    // Append an entry before the snapshot is installed, as a new leader may. The append must wait.
    let appending = {
        let mut log = log.clone();
        tokio::spawn(async move { log.blocking_append([setting(8, "eight")]).await })
    };
    tokio::task::yield_now().await;
    assert!(!appending.is_finished());
    follower.install_snapshot(&sent.meta, receive(&sent, dir.path())).await.unwrap();
    appending.await.unwrap().unwrap();
    assert_eq!(log.purged(), Some(log_id(1, 1, 7)));
    drop(log);
    let entries = open().try_get_log_entries(..).await.unwrap();
    assert_eq!(entries.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), [8]);
}

#[tokio::test]
async fn log_append_after_a_purge_fails_if_the_covering_snapshot_is_never_installed() {
    let dir = tempfile::tempdir().unwrap();
    let (follower, _) = machine(dir.path());
    let log = LogStore::open(&dir.path().join("raft"), &LogOptions::default()).unwrap();
    let mut log = log.limit_purges_to(follower.snapshot());
    log.purge(log_id(1, 1, 7)).await.unwrap();
    drop(follower);
    assert!(log.blocking_append([setting(8, "eight")]).await.is_err());
}

#[tokio::test]
async fn snapshot_excludes_entries_applied_after_it_started() {
    let dir = tempfile::tempdir().unwrap();
    let (mut first, replica) = machine(dir.path());
    first.apply(stream([setting(1, "1")])).await.unwrap();
    let before = replica.digest();
    let mut builder = first.get_snapshot_builder().await;
    first.apply(stream([setting(2, "2")])).await.unwrap();
    builder.build_snapshot().await.unwrap();
    drop(first);
    assert_eq!(machine(dir.path()).1.digest(), before);
}

#[tokio::test]
async fn entry_with_a_newer_version_stops_the_node_without_applying() {
    let dir = tempfile::tempdir().unwrap();
    let stopped = Arc::new(parking_lot::Mutex::new(None));
    let hook = {
        let stopped = stopped.clone();
        FatalHook::new(move |cause| *stopped.lock() = Some(cause.clone()))
    };
    let (mut machine, replica) = start(dir.path(), hook);
    let batch = Batch { version: 99, ..Batch::new(vec![]) };
    let entry = Entry { log_id: log_id(1, 1, 1), payload: EntryPayload::Normal(batch) };
    assert!(machine.apply(stream([entry])).await.is_err());
    assert!(stopped.lock().is_some());
    assert_eq!(*replica.applied().borrow(), 0);
}

#[tokio::test]
async fn large_entries_are_read_in_portions_and_all_applied() {
    let (dir, expected_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let large = |index: u64| {
        let (key, value) = (format!("key.{index}").into(), Some("x".repeat(700_000).into()));
        let batch = Batch::from(Command::Cluster(ClusterCommand::PutSetting { key, value }));
        Entry { log_id: log_id(1, 1, index), payload: EntryPayload::Normal(batch) }
    };
    let all: [Entry; 10] = std::array::from_fn(|index| match index {
        0 | 5 => crate::types::blank_entry(1, 1, index as u64),
        _ => large(index as u64),
    });
    let (mut direct, expected) = machine(expected_dir.path());
    direct.apply(stream(all.clone())).await.unwrap();
    let mut log = LogStore::open(&dir.path().join("raft"), &LogOptions::default()).unwrap();
    log.blocking_append(all.clone()).await.unwrap();

    let at_start = log.try_get_log_entries(..).await.unwrap();
    let later: Vec<Entry> = log.reader().entries_stream(..).await.try_collect().await.unwrap();
    for (entries, whole_max) in [(at_start, 3), (later, 0)] {
        assert_eq!(entries.len(), all.len());
        assert!(entries.iter().filter(|it| is_withheld(it)).count() >= 8 - whole_max);
        let dir = tempfile::tempdir().unwrap();
        let (mut machine, replica) = start_on(&log, dir.path(), FatalHook::default());
        let entries = futures_util::stream::iter(entries.into_iter().map(|it| Ok((it, None))));
        machine.apply(entries).await.unwrap();
        assert_eq!((replica.digest(), replica.next_index()), (expected.digest(), 10));
    }
    let replicated = log.limited_get_log_entries(6, 10).await.unwrap();
    assert!(!replicated.is_empty() && !replicated.iter().any(is_withheld));
}
