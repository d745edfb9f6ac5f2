//! Garbage collection of dead members' routes (docs/guarantees.md). Some time after a member's
//! lease has expired, the leader removes its routes, except those that persistent sessions need.
//! Messages for those sessions must be spooled; without the routes they would be acknowledged and
//! lost.
//!
//! A member that returns announces all its routes again, see [`HeldLease::lapses`].
//!
//! [`HeldLease::lapses`]: crate::HeldLease::lapses

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use spanmq_state::{
    Batch, Command,
    command::{RouteChange, RouteCommand},
    portions,
};

use super::Leases;
use crate::lease_time::LeaseTime;
use crate::types::NodeId;

/// When the routes of a dead member's home were last garbage-collected, and a digest of those that were kept.
struct RemainingRoutes {
    primary: NodeId,
    incarnation: u64,
    at: LeaseTime,
    routes: u64,
}

impl Leases {
    /// Task that garbage-collects the routes of members without a lease. It repeats this
    /// periodically, because their sessions move to other nodes or expire and then need no routes.
    pub(crate) async fn collect_routes(&self) {
        let mut known: HashMap<NodeId, RemainingRoutes> = HashMap::new();
        loop {
            spanmq_supervisor::next_tick(self.options.lease / 6).await;
            let gone = self.without_lease();
            known.retain(|_, left| gone.contains(&left.primary));
            for (node, homes) in self.due_for_collection(&known) {
                let mut index = None;
                for (home, incarnation) in homes {
                    index = self.collect((home, node), incarnation, &mut known).await.or(index);
                }
                if let Some(leader_state) = self.leader_state.lock().as_mut() {
                    leader_state.grantor.collected(node, index);
                }
            }
        }
    }

    /// Returns the members whose routes are due, each with the ID and incarnation of the homes that
    /// it is the primary of. Another primary manages the routes of a home that has failed over.
    fn due_for_collection(
        &self,
        known: &HashMap<NodeId, RemainingRoutes>,
    ) -> Vec<(NodeId, Vec<(NodeId, u64)>)> {
        let (now, after) = (LeaseTime::now(), self.options.gone_after);
        // Wait two lease periods before garbage-collecting the same member's routes again, because
        // each collection scans the session directory.
        let pause = self.options.lease * 2;
        let was_seen = |node, incarnation| {
            known.get(&node).is_some_and(|left: &RemainingRoutes| {
                left.incarnation == incarnation && now.since(left.at) < pause
            })
        };
        let mut leader_state = self.leader_state.lock();
        let Some(leader_state) = leader_state.as_mut() else { return Vec::new() };
        let state = self.consensus.state();
        let cluster = state.cluster();
        let due = |node: NodeId| {
            let later_homes = cluster.homes().map(|home| home.id).filter(|home| *home != node);
            let homes = later_homes.chain([node]).filter(|home| cluster.primary_of(*home) == node);
            let with_routes = homes.filter_map(|home| {
                let run = state.routes().node(home).filter(|run| run.live || run.entries > 0)?;
                (!was_seen(home, run.incarnation)).then_some((home, run.incarnation))
            });
            let homes: Vec<_> = with_routes.collect();
            (!homes.is_empty() && leader_state.grantor.begin_collecting(now, node, after))
                .then_some((node, homes))
        };
        let others = cluster.members().map(|it| it.id).filter(|node| *node != self.consensus.me());
        others.filter_map(due).collect()
    }

    /// Removes all routes of a home except those that its persistent sessions need. Returns the
    /// log index of the last change, if there was one.
    async fn collect(
        &self,
        (node, primary): (NodeId, NodeId),
        incarnation: u64,
        known: &mut HashMap<NodeId, RemainingRoutes>,
    ) -> Option<u64> {
        // Clone the directory, which copies only pointers, to scan it without holding the state
        // lock.
        let sessions = self.consensus.state().sessions().clone();
        let needed = sessions.routes_of(node);
        drop(sessions);
        let routes = digest(&needed);
        let before = known
            .insert(node, RemainingRoutes { primary, incarnation, at: LeaseTime::now(), routes });
        if before.is_some_and(|left| (left.incarnation, left.routes) == (incarnation, routes)) {
            return None;
        }
        tracing::info!(
            node,
            incarnation,
            kept = needed.len(),
            "collecting routes of a lost member"
        );
        let mut index = None;
        for command in commands(node, incarnation, needed) {
            let Ok(applied) = self.leadership.write(Batch::from(Command::Route(command))).await
            else {
                // The Raft write failed. Forget this attempt, so that the next check
                // garbage-collects the member's routes again.
                known.remove(&node);
                break;
            };
            index = Some(applied.index);
        }
        index
    }
}

/// The commands that replace a member's routes with `needed`. Routes that are kept remain active
/// throughout the replacement.
fn commands(node: NodeId, incarnation: u64, needed: Vec<RouteChange>) -> Vec<RouteCommand> {
    if needed.is_empty() {
        return vec![RouteCommand::NodeGone { node, incarnation }];
    }
    let parts: Vec<_> = portions(needed).collect();
    let count = parts.len();
    let part = |(part, routes): (usize, Vec<RouteChange>)| RouteCommand::ReplaceNode {
        node,
        incarnation,
        part: u32::try_from(part).unwrap_or(u32::MAX),
        last: part + 1 == count,
        routes,
    };
    parts.into_iter().enumerate().map(part).collect()
}

fn digest(routes: &[RouteChange]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for route in routes {
        match route {
            RouteChange::Add(filter) | RouteChange::Remove(filter) => filter.hash(&mut hasher),
            RouteChange::Shared { group, filter, members } => {
                (group, filter, members).hash(&mut hasher);
            }
        }
    }
    hasher.finish()
}
