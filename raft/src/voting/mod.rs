//! Keeps a member that runs on an old copy of its data directory out of elections until it has
//! caught up (decision 38). The rules are in `spanmq-membership`.
//!
//! Voters exchange a [`Report`] with every vote request and its answer, and once a second while
//! their logs grow (`member::reports`). So no vote is granted or counted before both sides have
//! heard what the other remembers of them.

mod backlog;
mod files;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Instant,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spanmq_membership::{LogPosition, LogSummary, Memory, restored_advice, restored_may_elect};
use tokio::sync::watch;

use crate::consensus::MetricsWatch;
use crate::identity::Identity;
use crate::log::LogStore;
use crate::machine::Replica;
use crate::types::{LogId, Metrics, NodeId};
use backlog::Backlog;
use files::Files;

/// What a member tells another about both of them. Part of the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    log: LogSummary,
    /// The last entry that the sender has applied, which is committed and on its disk.
    applied: LogPosition,
    is_restored: bool,
    of_receiver: Memory,
}

/// This node's right to take part in elections, and its memory of the other voters.
pub(crate) struct Voting {
    identity: Arc<Identity>,
    log: LogStore,
    replica: Arc<Replica>,
    metrics: OnceLock<MetricsWatch>,
    /// Whether this node was found to be restored, and has not caught up since.
    is_restored: watch::Sender<bool>,
    peers: Mutex<Peers>,
    files: Mutex<Files>,
}

/// What this node knows of the other members.
#[derive(Default)]
struct Peers {
    /// The latest committed entry that each is known to have stored.
    stored: BTreeMap<NodeId, LogPosition>,
    /// The logs of those that currently answer.
    logs: BTreeMap<NodeId, LogSummary>,
    /// Those that last reported that they are restored.
    restored: BTreeSet<NodeId>,
    backlogs: BTreeMap<NodeId, Backlog>,
}

impl Voting {
    pub(crate) fn open(identity: &Arc<Identity>, log: &LogStore, replica: &Arc<Replica>) -> Self {
        let files = Files::open(identity.dir());
        let voting = Self {
            identity: identity.clone(),
            log: log.clone(),
            replica: replica.clone(),
            metrics: OnceLock::new(),
            is_restored: watch::Sender::new(files.is_restored()),
            peers: Mutex::new(Peers { stored: files.stored().clone(), ..Peers::default() }),
            files: Mutex::new(files),
        };
        if voting.is_restored() {
            voting.note_restore();
        }
        voting
    }

    /// Attaches Raft's metrics, which do not exist yet when Raft's network needs this value.
    pub(crate) fn follow(&self, metrics: MetricsWatch) {
        // This is called only once, so `set` cannot fail.
        let _ = self.metrics.set(metrics);
    }

    pub(crate) fn is_restored(&self) -> bool {
        *self.is_restored.borrow()
    }

    pub(crate) fn watch_restored(&self) -> watch::Receiver<bool> {
        self.is_restored.subscribe()
    }

    /// The members that are known to be restored and not caught up, including this node.
    pub(crate) fn restored_members(&self) -> BTreeSet<NodeId> {
        let mut restored = self.peers.lock().restored.clone();
        restored.extend(self.is_restored().then(|| self.identity.id()));
        restored
    }

    /// The voters that this node could bring up to date only with a snapshot, or that have lacked a
    /// committed entry for seconds. That can be this node itself.
    pub(crate) fn members_behind(&self) -> BTreeSet<NodeId> {
        let (mut peers, now) = (self.peers.lock(), Instant::now());
        let backlogs = peers.backlogs.iter_mut();
        backlogs.filter_map(|(id, it)| it.is_far_behind(now).then_some(*id)).collect()
    }

    pub(crate) fn report_for(&self, peer: NodeId) -> Report {
        Report {
            log: self.own_log(),
            applied: position(self.replica.last_applied()),
            is_restored: self.is_restored(),
            of_receiver: self.memory_of(peer),
        }
    }

    /// Processes a report from `peer`. If it proves a restore, that is on disk when this returns.
    pub(crate) fn receive(&self, peer: NodeId, report: Report) {
        let purged = position(self.log.purged()).index;
        let applied = position(self.replica.last_applied()).index;
        let own_last = self.own_log().last.index;
        let mut peers = self.peers.lock();
        let own = peers.backlogs.entry(self.identity.id()).or_default();
        own.note(Instant::now(), own_last, 0, report.applied.index);
        let backlog = peers.backlogs.entry(peer).or_default();
        backlog.note(Instant::now(), report.log.last.index, purged, applied);
        peers.remember(peer, report.applied);
        peers.logs.insert(peer, report.log);
        let was_restored = peers.restored.remove(&peer);
        peers.restored.extend(report.is_restored.then_some(peer));
        drop(peers);
        if report.is_restored && !was_restored {
            warn(&self.name_of(peer));
        }
        self.check(report.of_receiver);
    }

    /// Records that `peer` did not answer, so the end of its log is unknown.
    pub(crate) fn note_silent(&self, peer: NodeId) {
        self.peers.lock().logs.remove(&peer);
    }

    /// Whether this node may vote for a candidate whose log ends at `candidate`.
    pub(crate) fn may_vote_for(&self, candidate: Option<LogId>) -> bool {
        self.may_elect(position(candidate))
    }

    /// Whether this node may stand for election.
    pub(crate) fn may_stand(&self) -> bool {
        self.may_elect(self.last())
    }

    fn may_elect(&self, candidate: LogPosition) -> bool {
        // The entries that a leader has sent so far may include this node's later incarnation.
        let incarnation = self.announced(self.identity.id());
        self.check(Memory { incarnation, ..Memory::default() });
        if !self.is_restored() {
            return true;
        }
        let mut logs = self.peers.lock().logs.clone();
        logs.insert(self.identity.id(), self.own_log());
        restored_may_elect(candidate, &logs)
    }

    /// Call after a read barrier that began while this node was known to be restored.
    pub(crate) fn note_caught_up(&self) {
        self.is_restored.send_replace(false);
        self.save();
        tracing::info!("this node has caught up with the leader, and votes again");
    }

    /// Writes what has changed, leaving out former members. Blocks briefly.
    pub(crate) fn save(&self) {
        let mut files = self.files.lock();
        let members: BTreeSet<NodeId> = self
            .with_metrics(|now| now.membership_config.nodes().map(|(id, _)| *id).collect())
            .unwrap_or_default();
        let mut stored = self.peers.lock().stored.clone();
        stored.retain(|id, _| members.is_empty() || members.contains(id));
        files.save(self.is_restored(), stored);
    }

    fn check(&self, memory: Memory) {
        // Read these after `memory` was taken, so that it cannot be newer than they are.
        let unannounced =
            (!self.identity.is_incarnation_final()).then(|| self.identity.incarnation());
        if memory.proves_restore(self.last(), unannounced) && !self.is_restored.send_replace(true) {
            self.save();
            self.note_restore();
        }
    }

    fn note_restore(&self) {
        self.identity.note_restored();
        warn(&self.identity.read(|identity| identity.node_name.clone()));
    }

    fn memory_of(&self, node: NodeId) -> Memory {
        // A leader also knows what the node has acknowledged since its last report.
        let acknowledged = self.with_metrics(|now| {
            let matched = *now.replication.as_ref()?.get(&node)?;
            matched.min(now.last_applied)
        });
        let stored = self.peers.lock().remember(node, position(acknowledged.flatten()));
        Memory { incarnation: self.announced(node), stored }
    }

    fn announced(&self, node: NodeId) -> u64 {
        self.replica.read().cluster().member(node).map_or(0, |member| member.incarnation)
    }

    /// The end of this node's log. A snapshot is applied before the log is moved up to it.
    fn last(&self) -> LogPosition {
        position(self.log.last().max(self.replica.last_applied()))
    }

    fn own_log(&self) -> LogSummary {
        let voters = self.with_metrics(|now| now.membership_config.voter_ids().collect());
        LogSummary { last: self.last(), voters: voters.unwrap_or_default() }
    }

    fn name_of(&self, node: NodeId) -> String {
        let name = |now: &Metrics| {
            now.membership_config.membership().get_node(&node).map(|info| info.name.clone())
        };
        self.with_metrics(name).flatten().unwrap_or_else(|| node.to_string())
    }

    fn with_metrics<T>(&self, read: impl FnOnce(&Metrics) -> T) -> Option<T> {
        self.metrics.get().map(|metrics| read(&metrics.borrow()))
    }
}

impl Peers {
    /// Records that `node` has stored `entry`, and returns the latest such entry.
    fn remember(&mut self, node: NodeId, entry: LogPosition) -> LogPosition {
        let stored = self.stored.entry(node).or_default();
        *stored = entry.max(*stored);
        *stored
    }
}

fn warn(node: &str) {
    tracing::warn!(node, advice = restored_advice(&[node]), "a restored member does not vote yet");
}

fn position(id: Option<LogId>) -> LogPosition {
    id.map_or_else(LogPosition::default, |id| LogPosition {
        term: id.leader_id.term,
        leader: id.leader_id.node_id,
        index: id.index,
    })
}
