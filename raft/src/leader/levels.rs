//! The feature level lets releases of one cluster protocol run in one cluster. Each member announces
//! the highest level that it can apply, and the leader raises the cluster's level once all support it.
//! Every node that speaks this protocol supports [`FEATURES_MIN`], so that step waits for nobody.

use std::time::Duration;

use spanmq_state::command::{ClusterCommand, FEATURES, FEATURES_MIN};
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
        // React to a change at once, because the start of a new or upgraded cluster waits for the level.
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
    if cluster.features() < FEATURES_MIN {
        return Some(ClusterCommand::RaiseFeatures { level: FEATURES_MIN });
    }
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
    is_old.then_some(refound)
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

    fn raise(level: u32) -> ClusterCommand {
        ClusterCommand::RaiseFeatures { level }
    }

    /// A cluster at [`FEATURES_MIN`] with these members and their levels.
    fn cluster_of(members: &[(u64, u32)]) -> State {
        let mut state = State::default();
        apply(&mut state, 1, ClusterCommand::Found { cluster_id: 7, name: "east".into() });
        members.iter().for_each(|(id, level)| apply(&mut state, 2, member(*id, *level)));
        assert_eq!(due(state.cluster(), 1, Some(7)), Some(raise(FEATURES_MIN)));
        apply(&mut state, 3, raise(FEATURES_MIN));
        state
    }

    #[test]
    fn member_of_an_earlier_protocol_does_not_hold_up_the_lowest_level() {
        let state = cluster_of(&[(1, FEATURES_MIN), (2, 3)]);
        assert_eq!(state.cluster().features(), FEATURES_MIN);
        assert_eq!(due(state.cluster(), 1, Some(7)), None);
    }

    #[test]
    fn feature_level_does_not_rise_before_the_founder_has_announced_its_own() {
        assert_eq!(due(cluster_of(&[(2, FEATURES_MIN + 1)]).cluster(), 1, Some(7)), None);
    }

    #[test]
    fn feature_level_rises_only_after_the_oldest_member_is_upgraded() {
        let mut state = cluster_of(&[(1, FEATURES_MIN + 1), (2, FEATURES_MIN)]);
        assert_eq!(due(state.cluster(), 1, Some(7)), None);
        apply(&mut state, 4, member(2, FEATURES_MIN + 1));
        assert_eq!(due(state.cluster(), 1, Some(7)), Some(raise(FEATURES_MIN + 1)));
    }

    #[test]
    fn recovered_cluster_gets_the_id_of_its_leader() {
        let mut state = cluster_of(&[(1, FEATURES_MIN)]);
        let refound = ClusterCommand::Refound { cluster_id: 8 };
        assert_eq!(due(state.cluster(), 1, Some(8)), Some(refound.clone()));
        apply(&mut state, 4, refound);
        assert_eq!(due(state.cluster(), 1, Some(8)), None);
    }
}
