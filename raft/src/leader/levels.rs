//! Feature levels let releases with different command sets run in one cluster. Each member
//! announces the highest level that it can apply, and the leader raises the cluster's level once
//! all support it.

use std::time::Duration;

use spanmq_state::command::{ClusterCommand, FEATURES};
use spanmq_state::{Batch, Cluster, Command, Event};

use super::Leadership;
use crate::identity::Identity;
use crate::types::NodeId;

/// Longest pause between checks whether the feature level can be raised.
const PAUSE: Duration = Duration::from_secs(1);

impl Leadership {
    /// Task that, on the leader, raises the cluster's feature level to the highest that all members
    /// support. Every member records the level in its identity.
    pub(crate) async fn raise_level(&self, identity: &Identity) {
        // React to a member's announcement at once. A new cluster would otherwise serve its first
        // second at level 0, where retained messages get no timestamps to order them across links.
        let mut changes = self.consensus.replica().events(|event| *event == Event::Cluster);
        loop {
            let _ = tokio::time::timeout(PAUSE, changes.next()).await;
            if let Err(error) = identity.record_level(self.consensus.level().min(FEATURES)) {
                tracing::debug!(%error, "the feature level cannot be recorded; retrying later");
            }
            if !self.consensus.is_leader() {
                continue;
            }
            let id = identity.cluster_id().map(u128::from_be_bytes);
            let due = due(self.consensus.state().cluster(), self.consensus.me(), id);
            let Some(command) = due else { continue };
            tracing::info!(?command, "proposing a command that all members support");
            if let Err(error) = self.write(Batch::from(Command::Cluster(command))).await {
                tracing::debug!(%error, "the proposal failed; retrying later");
            }
        }
    }
}

/// The command to propose next, if any: raise the feature level, or update the cluster ID in the
/// state. `id` is the cluster ID in this node's identity.
fn due(cluster: &Cluster, leader: NodeId, id: Option<u128>) -> Option<ClusterCommand> {
    // In a new cluster, a newer node may announce its level before the founder does.
    cluster.member(leader)?;
    let level = cluster.members().map(|member| member.features).min()?;
    if level > cluster.features() {
        return Some(ClusterCommand::RaiseFeatures { level });
    }
    // Propose this node's cluster ID if the replicated state has another one, as it does after
    // `cluster recover`.
    let refound = ClusterCommand::Refound { cluster_id: id? };
    let is_old = cluster.identity().is_some_and(|known| Some(known.cluster_id) != id);
    let level = Command::Cluster(refound.clone()).level();
    (is_old && cluster.features() >= level).then_some(refound)
}

#[cfg(test)]
mod tests {
    use spanmq_state::{Changes, State, command::Member};

    use super::*;

    fn apply(state: &mut State, index: u64, command: ClusterCommand) {
        let batch = Batch::from(Command::Cluster(command));
        state.apply(index, &batch, &mut Changes::default());
    }

    fn member(id: u64, features: u32) -> ClusterCommand {
        ClusterCommand::PutMember(Member {
            id,
            name: format!("n{id}@a").into(),
            disk_id: id.into(),
            incarnation: 1,
            cluster_addr: "a:1".into(),
            api_addr: "".into(),
            mqtt_addrs: vec![],
            version: "1".into(),
            features,
        })
    }

    #[test]
    fn feature_level_does_not_rise_before_the_founder_has_announced_its_own() {
        let mut state = State::default();
        apply(&mut state, 1, ClusterCommand::Found { cluster_id: 7, name: "east".into() });
        apply(&mut state, 2, member(2, 5));
        assert_eq!(due(state.cluster(), 1, Some(7)), None);
    }

    #[test]
    fn feature_level_rises_only_after_the_oldest_member_is_upgraded() {
        let mut state = State::default();
        apply(&mut state, 1, ClusterCommand::Found { cluster_id: 7, name: "east".into() });
        apply(&mut state, 2, member(1, 1));
        apply(&mut state, 3, member(2, 0));
        assert_eq!(due(state.cluster(), 1, Some(8)), None);
        apply(&mut state, 4, member(2, 1));
        let raise = ClusterCommand::RaiseFeatures { level: 1 };
        assert_eq!(due(state.cluster(), 1, Some(8)), Some(raise.clone()));
        apply(&mut state, 5, raise);
        let refound = ClusterCommand::Refound { cluster_id: 8 };
        assert_eq!(due(state.cluster(), 1, Some(8)), Some(refound.clone()));
        apply(&mut state, 6, refound);
        assert_eq!(due(state.cluster(), 1, Some(8)), None);
    }
}
