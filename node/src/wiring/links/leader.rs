//! Answers the questions of the links about remotes and alarms from the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;

use spanmq_link_protocol::expiry::StoredActor;
use spanmq_link_protocol::ids::PROBE_ACTOR;
use spanmq_link_protocol::upstream::ActorKey;
use spanmq_linking::ports::Leader;

use super::LinkingPorts;

impl Leader for LinkingPorts {
    fn leading(&self) -> bool {
        self.raft.is_leader()
    }

    fn stored_actors(&self) -> Vec<StoredActor> {
        let state = self.raft.state();
        let actors = |(cluster, peer): (&Arc<str>, &Arc<spanmq_state::RemoteCluster>)| {
            let stored = peer.actors().map(|(name, actor)| StoredActor {
                actor: ActorKey { cluster: cluster.to_string(), actor: name.to_string() },
                incarnation: actor.incarnation,
                sweeping: actor.stale_routes > 0,
                seen_ms: actor.last_seen_ms,
            });
            stored.collect::<Vec<_>>()
        };
        state.remotes().peers().flat_map(actors).collect()
    }

    fn is_stored(&self, actor: &ActorKey, incarnation: u64) -> bool {
        let state = self.raft.state();
        let peer = state.remotes().peer(&actor.cluster);
        let mut actors = peer.into_iter().flat_map(|peer| peer.actors());
        actors.any(|(name, known)| **name == *actor.actor && known.incarnation == incarnation)
    }

    fn active_alarms(&self) -> BTreeMap<String, String> {
        let (state, me) = (self.raft.state(), self.raft.id());
        let ours = state
            .alarms()
            .standing()
            .filter(|alarm| alarm.node == me && alarm.name.starts_with("cluster_link"));
        ours.map(|alarm| (alarm.name.to_string(), alarm.details.to_string())).collect()
    }

    fn holder(&self, remote: &str) -> Option<Arc<str>> {
        self.raft.state().remotes().peer(remote)?.holder().cloned()
    }

    fn has_link(&self, name: &str) -> bool {
        self.raft.state().links().get(name).is_some()
    }

    fn holder_now(&self, remote: &str) -> Option<Option<Arc<str>>> {
        let state = self.raft.try_state()?;
        Some(state.remotes().peer(remote).and_then(|peer| peer.holder().cloned()))
    }

    fn is_heard(&self, remote: &str) -> bool {
        self.raft.state().remotes().peer(remote).is_some_and(|peer| peer.is_alive())
    }

    fn remote_nodes(&self, remote: &str) -> usize {
        let state = self.raft.state();
        let actors = state.remotes().peer(remote).into_iter().flat_map(|peer| peer.actors());
        // Count only remote actors with a node name (`NAME@HOST`), which leaves out EMQX's extra
        // actor for persistent sessions. Also skip the actors of link tests.
        actors.filter(|(name, _)| name.contains('@') && !name.starts_with(PROBE_ACTOR)).count()
    }

    fn held_remotes(&self) -> Vec<String> {
        let state = self.raft.state();
        let held = state.remotes().peers().filter(|(_, peer)| peer.held_since_ms().is_some());
        held.map(|(name, _)| name.to_string()).collect()
    }
}
