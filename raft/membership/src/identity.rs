//! The cluster that a data directory belongs to, and how far the node has come into it.

use serde::{Deserialize, Serialize};

/// The cluster a node belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    /// Random, made by `--init`.
    pub id: [u8; 16],
    pub name: String,
    pub stage: Stage,
}

/// How far a node has come into its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// `--init` was begun: its first entry may not be stored yet.
    #[serde(rename = "Founding")]
    Bootstrapping,
    /// A member let us in: its log may not have reached us yet.
    Joining,
    /// There is Raft data here. If it is gone, so is our vote, and we must not speak any more.
    Member,
    /// We left, or were removed.
    Left,
    /// As [`Stage::Member`], of a cluster that this node has bootstrapped on an empty disk.
    #[serde(rename = "Founder")]
    Bootstrapped,
    /// Bootstrapped beside an older cluster that has this node as a member: it must serve nobody.
    Second,
}

/// What a restart goes on with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resume {
    /// The first entries of the cluster's log; begun twice it comes to the same.
    Initialize,
    /// The answer was lost, or we were stopped before our log came: those we ask know us already, or
    /// let us in now.
    AskAgain,
    Serve,
}

impl Stage {
    /// What a node at this stage does when it starts again. `has_log`: there is an entry here.
    #[must_use]
    pub fn on_restart(self, has_log: bool) -> Resume {
        match self {
            Self::Bootstrapping => Resume::Initialize,
            Self::Joining if !has_log => Resume::AskAgain,
            // Its vote counts, and perhaps nobody else is there who could let it in.
            Self::Joining | Self::Member | Self::Left | Self::Bootstrapped | Self::Second => {
                Resume::Serve
            }
        }
    }

    /// The stage of a node whose log has begun.
    #[must_use]
    pub fn with_log(self) -> Self {
        match self {
            Self::Bootstrapping | Self::Bootstrapped => Self::Bootstrapped,
            Self::Joining | Self::Member => Self::Member,
            Self::Left | Self::Second => self,
        }
    }

    /// The stage of a node that is told to keep its cluster, whatever others say.
    #[must_use]
    pub fn on_the_operators_word(self) -> Self {
        match self {
            Self::Bootstrapped | Self::Second => Self::Member,
            other => other,
        }
    }

    /// Whether there is Raft data, and with it perhaps a vote.
    #[must_use]
    pub fn has_log(self) -> bool {
        matches!(self, Self::Member | Self::Bootstrapped)
    }
}

/// Why a data directory cannot speak for its node any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnusableData {
    /// With its Raft data it has lost its vote.
    RaftDataGone,
    HasLeft,
    /// See [`Stage::Second`].
    IsSecond,
}

/// Whether a node may start on its directory. `is_pristine`: Raft has never stored anything there.
///
/// # Errors
/// [`UnusableData`].
pub fn check_start(
    cluster: Option<&ClusterIdentity>,
    is_pristine: bool,
) -> Result<(), UnusableData> {
    match cluster.map(|cluster| cluster.stage) {
        Some(stage) if stage.has_log() && is_pristine => Err(UnusableData::RaftDataGone),
        Some(Stage::Left) => Err(UnusableData::HasLeft),
        Some(Stage::Second) => Err(UnusableData::IsSecond),
        _ => Ok(()),
    }
}

/// Whether the node need not ask to join any more.
#[must_use]
pub fn is_member(cluster: Option<&ClusterIdentity>) -> bool {
    cluster.is_some_and(|cluster| cluster.stage != Stage::Joining)
}

/// A member of cluster `id` has let us in. Who belongs to one already stays there.
pub fn adopt(cluster: &mut Option<ClusterIdentity>, id: [u8; 16], name: &str) {
    cluster.get_or_insert_with(|| ClusterIdentity { id, name: name.into(), stage: Stage::Joining });
}

/// We found cluster `id`. False: another one has let us in meanwhile.
pub fn bootstrap(cluster: &mut Option<ClusterIdentity>, id: [u8; 16], name: &str) -> bool {
    let is_ours = cluster.is_none();
    cluster.get_or_insert_with(|| ClusterIdentity {
        id,
        name: name.into(),
        stage: Stage::Bootstrapping,
    });
    is_ours
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_belongs_to_the_first_cluster_that_it_comes_to() {
        let mut cluster = None;
        adopt(&mut cluster, [1; 16], "east");
        assert!(!is_member(cluster.as_ref()), "its log has not come yet");
        adopt(&mut cluster, [2; 16], "east");
        assert!(!bootstrap(&mut cluster, [3; 16], "east"));
        assert_eq!(cluster.unwrap().id, [1; 16]);
    }

    #[test]
    fn a_node_whose_log_came_before_it_died_serves_and_asks_nobody() {
        assert_eq!(Stage::Joining.on_restart(false), Resume::AskAgain);
        assert_eq!(Stage::Joining.on_restart(true), Resume::Serve);
    }

    #[test]
    fn a_member_without_its_raft_data_and_one_that_has_left_do_not_start() {
        let at = |stage| ClusterIdentity { id: [1; 16], name: "east".into(), stage };
        for stage in [Stage::Member, Stage::Bootstrapped] {
            assert_eq!(check_start(Some(&at(stage)), true), Err(UnusableData::RaftDataGone));
        }
        assert_eq!(check_start(Some(&at(Stage::Second)), false), Err(UnusableData::IsSecond));
        assert_eq!(check_start(Some(&at(Stage::Left)), false), Err(UnusableData::HasLeft));
        for stage in [Stage::Bootstrapping, Stage::Joining] {
            assert_eq!(check_start(Some(&at(stage)), true), Ok(()), "{stage:?}");
        }
        assert_eq!(check_start(None, true), Ok(()));
    }
}
