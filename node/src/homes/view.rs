//! What this node knows about the cluster, in the form that `spanmq-replica` decides on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use spanmq_config::Durability;
use spanmq_replica::{Facts, Member};
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Cluster, Home, NodeId};

use super::{Homes, TICK};
use crate::home_records::{failures, has_leftovers};

/// Default for `session.copies`.
const COPIES: usize = 3;

/// The number of persistent sessions of each home. Counting visits every shard of the directory, so
/// the result is kept for one tick, and for as long as the replicated state does not change.
#[derive(Default)]
pub(super) struct SessionCounts {
    by_home: BTreeMap<NodeId, u64>,
    counted: Option<(Instant, u64)>,
}

/// The owned parts of [`Facts`].
pub(super) struct View {
    me: NodeId,
    pub(super) members: Vec<Member>,
    copies: usize,
    has_sessions: bool,
    has_lease: bool,
}

impl View {
    pub(super) fn facts(&self) -> Facts<'_> {
        let Self { me, copies, has_sessions, has_lease, .. } = *self;
        Facts { me, members: &self.members, copies, has_sessions, has_lease }
    }
}

impl Homes {
    /// Call this after reading the home's register, so that it has all members that the register
    /// names.
    pub(super) fn view(&self, home: NodeId) -> View {
        let members = self.member_list();
        let (has_sessions, has_lease) = (self.has_content(home), self.raft.lease_held());
        View { me: self.raft.id(), members, copies: self.copies_kept(), has_sessions, has_lease }
    }

    pub(super) fn member_list(&self) -> Vec<Member> {
        let voters = self.raft.voters();
        let mut members: Vec<_> = {
            let state = self.raft.state();
            let cluster = state.cluster();
            let member = |node| Member {
                node,
                zone: zone_of(cluster, node),
                is_up: false,
                is_voter: voters.contains(&node),
                is_on_probation: failures(cluster, node).is_on_probation,
                is_aside: self.is_aside(node),
            };
            cluster.members().map(|it| member(it.id)).collect()
        };
        members.iter_mut().for_each(|it| it.is_up = self.is_up(it.node));
        members
    }

    pub(super) fn registers(&self) -> Vec<Home> {
        self.router.registers().values().cloned().collect()
    }

    pub(super) fn members(&self) -> Vec<NodeId> {
        self.raft.state().cluster().members().map(|member| member.id).collect()
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        node == self.raft.id()
            || self.raft.peers().state(node).is_some_and(|it| it.borrow().is_up())
    }

    /// How many persistent sessions a home has.
    pub(super) fn sessions_in(&self, home: NodeId) -> u64 {
        let (mut counts, applied) = (self.counts.lock(), *self.raft.applied().borrow());
        if counts.counted.is_none_or(|(at, index)| index != applied && at.elapsed() >= TICK) {
            let by_home = self.raft.state().sessions().persistent_by_home();
            *counts = SessionCounts { by_home, counted: Some((Instant::now(), applied)) };
        }
        counts.by_home.get(&home).copied().unwrap_or(0)
    }

    /// Whether a home has something that another node should serve in place of its primary: persistent
    /// sessions, or copies of the queue of an ended group member.
    pub(super) fn has_content(&self, home: NodeId) -> bool {
        self.sessions_in(home) > 0
            || self.router.register(home).is_some_and(|it| it.has_mirrors())
                && has_leftovers(self.raft.state().cluster(), home)
    }

    /// Makes the next [`Self::sessions_in`] count again.
    pub(super) fn forget_session_counts(&self) {
        self.counts.lock().counted = None;
    }

    /// How many copies the settings ask for.
    pub(super) fn copies_asked(&self) -> usize {
        let asked = self.config.copies.map_or(COPIES, |copies| copies as usize);
        if self.durability == Durability::Memory { 1 } else { asked }
    }

    /// How many copies the homes of this cluster get, if it has enough members.
    pub(super) fn copies_kept(&self) -> usize {
        if self.raft.state().cluster().keeps_copies() { self.copies_asked() } else { 1 }
    }

    /// A home with fewer copies than this counts as under-replicated.
    pub(super) fn copies_due(&self) -> usize {
        if self.config.copies.is_none() && !self.has_enough_members() {
            1
        } else {
            self.copies_asked()
        }
    }

    pub(super) fn has_enough_members(&self) -> bool {
        self.raft.state().cluster().members().len() >= COPIES
    }

    pub(super) fn zone_of(&self, node: NodeId) -> Option<Arc<str>> {
        zone_of(self.raft.state().cluster(), node)
    }

    pub(super) async fn announce_zone(self: Arc<Self>, zone: Option<String>) {
        while self.zone_of(self.raft.id()).as_deref() != zone.as_deref() {
            let key = zone_key(self.raft.id()).into();
            let value = zone.as_ref().map(|zone| serde_json::json!(zone).to_string().into());
            // Ignore a failed proposal (no quorum): the loop repeats until the zone is stored.
            self.propose(ClusterCommand::PutSetting { key, value }).await;
            tokio::time::sleep(TICK).await;
        }
    }
}

fn zone_of(cluster: &Cluster, node: NodeId) -> Option<Arc<str>> {
    serde_json::from_str(&cluster.setting(&zone_key(node))?.value).ok()
}

/// Returns the key under which a node's zone is stored in the replicated settings.
fn zone_key(node: NodeId) -> String {
    format!("node.{node}.zone")
}
