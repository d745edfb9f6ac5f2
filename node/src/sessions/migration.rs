//! Migrates the stored hand-overs of releases 0.1.0 and 0.2.0, which moved single sessions between
//! nodes (decision 7). An unfinished one has left a queue in the journal, and perhaps a claim in the
//! directory. Only this module knows about them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use spanmq_mqtt::{BrokerHandle, HomeHandle, HomeJournal, OldQueues};
use spanmq_raft::RaftNode;
use spanmq_state::command::SessionCommand;
use spanmq_state::{Command, Epoch, NodeId, Session};

use super::old_queues::{RETRY, deliver, record};

/// The prefix under which a journal stores the filters and late messages of a session that has left.
/// No client ID contains NUL [MQTT-1.5.4-2].
const LATE_MARK: char = '\0';
/// How long the old sessions stay subscribed once all members are up, so that they still get the
/// messages that other nodes have spooled for them.
const SPOOLS_WAIT: Duration = Duration::from_secs(5);

/// A file that exists from the first start with a journal of 0.1.0 or 0.2.0 until the hand-overs in
/// that journal are finished.
#[derive(Clone)]
pub(crate) struct Marker(PathBuf);

impl Marker {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("upgrading"))
    }

    pub(crate) fn set(&self) -> anyhow::Result<()> {
        Ok(spanmq_segment::replace_file(&self.0, &[])?)
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.exists()
    }

    pub(crate) fn clear(&self) {
        // Ignore a failure: the next start finds no hand-overs, and tries again.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Whether this session of `home` is the remainder of a hand-over, and may have messages that the
/// session in the directory, `entry`, lacks. Any session elsewhere counts in a journal that has just
/// been taken over from 0.1.0 or 0.2.0, `is_upgraded`.
pub(super) fn is_left_over(
    home: NodeId,
    (name, epoch): (&str, Epoch),
    entry: Option<&Session>,
    is_upgraded: bool,
) -> bool {
    let Some(entry) = entry else { return name.starts_with(LATE_MARK) };
    let is_owed = entry.orphans.iter().any(|orphan| orphan.node == home);
    entry.owner.node != home
        && entry.persistent
        && (is_upgraded || is_owed || epoch > entry.owner.epoch)
}

/// The command that cancels another node's unfinished claim of a session, if there is one.
pub(super) fn abandon(client_id: &Arc<str>, entry: &Session) -> Option<Command> {
    let (client_id, epoch) = (client_id.clone(), entry.claim.as_ref()?.holder.epoch);
    Some(Command::Session(SessionCommand::Abandon { client_id, epoch }))
}

/// Delivers the queues of the `left_over` sessions of a home, and ends those sessions.
pub(super) async fn finish(
    (raft, handle): (RaftNode, HomeHandle),
    (home, journal): (NodeId, Arc<HomeJournal>),
    left_over: Vec<(Arc<str>, Epoch)>,
) {
    if left_over.is_empty() {
        return;
    }
    tracing::info!(count = left_over.len(), "finishing the hand-overs of 0.1.0 or 0.2.0");
    while raft.status().members.iter().any(|member| !member.reachable) {
        tokio::time::sleep(RETRY).await;
    }
    tokio::time::sleep(SPOOLS_WAIT).await;
    let delivering = async || {
        let log = journal.reader().context("the home has no journal")?;
        let queues = Arc::new(spanmq_host::spawn_blocking(|| OldQueues::read(log)).await??);
        for (name, epoch) in &left_over {
            if !hand_over((&raft, handle.broker()), home, &queues, name).await? {
                continue;
            }
            handle.forget_session(name.clone(), epoch.saturating_add(1)).await;
        }
        anyhow::Ok(())
    };
    while let Err(error) = delivering().await {
        tracing::warn!("cannot finish the hand-overs of 0.1.0 or 0.2.0 yet: {error:#}");
        tokio::time::sleep(SPOOLS_WAIT).await;
    }
}

/// Finishes the hand-overs in the journal of this node's first home, which another node has adopted.
pub(crate) async fn finish_set_aside(
    (raft, broker): (&RaftNode, &BrokerHandle),
    queues: &Arc<OldQueues>,
) -> anyhow::Result<()> {
    for name in queues.names() {
        if is_left_over(raft.id(), (&name, 0), raft.state().sessions().get(&name), true) {
            hand_over((raft, broker), raft.id(), queues, &name).await?;
        }
    }
    Ok(())
}

/// Delivers one queue. Returns false for a client that has started a new session in `home` meanwhile.
async fn hand_over(
    (raft, broker): (&RaftNode, &BrokerHandle),
    home: NodeId,
    queues: &Arc<OldQueues>,
    name: &Arc<str>,
) -> anyhow::Result<bool> {
    let client_id = name.strip_prefix(LATE_MARK).map_or(name.clone(), Arc::from);
    let entry = raft.state().sessions().get(name).cloned();
    if entry.as_ref().is_some_and(|it| it.owner.node == home) {
        return Ok(false);
    }
    deliver((raft, broker), queues, name, &client_id).await?;
    let owed = entry.iter().flat_map(|it| &it.orphans).filter(|it| it.node == home);
    record(raft, &Vec::from_iter(owed.map(|it| (name.clone(), it.epoch)))).await?;
    Ok(true)
}
