//! The phases through which a node passes.

use std::sync::Arc;

use spanmq_membership::Stage;
use spanmq_text::with_causes;
use tokio::sync::watch;

use super::error::JoinError;
use crate::identity::Identity;

/// A node's lifecycle phase, from an empty data directory to cluster membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Phase {
    /// The node belongs to no cluster and waits for `cluster init`.
    Waiting,
    /// The node is sending join requests to its seeds.
    Joining,
    /// The node belongs to a cluster, which may or may not have a leader.
    Member,
    /// The node was removed from its cluster, or has left it.
    Removed,
    /// The node has given up creating, joining or rejoining a cluster. The message gives the reason
    /// and the remedy.
    Failed(String),
}

/// The node's current [`Phase`].
pub(crate) struct Lifecycle {
    identity: Arc<Identity>,
    phase: watch::Sender<Phase>,
}

impl Lifecycle {
    pub(crate) fn new(identity: &Arc<Identity>) -> Self {
        Self { identity: identity.clone(), phase: watch::Sender::new(Phase::Joining) }
    }

    pub(crate) fn is(&self, phase: &Phase) -> bool {
        *self.phase.borrow() == *phase
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    /// Changes the phase. A node that has failed or was removed does not become a member: another
    /// task can find that out while the node is still bootstrapping or joining.
    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.send_modify(|now| {
            if phase != Phase::Member || !matches!(now, Phase::Failed(_) | Phase::Removed) {
                *now = phase;
            }
        });
    }

    /// Logs `error`, and moves the node to the `Failed` phase.
    pub(crate) fn fail(&self, error: &JoinError) {
        let text = with_causes(error);
        tracing::error!(reason = %text, "this node could not bootstrap or join its cluster");
        self.enter(Phase::Failed(text));
    }

    /// Records, on disk and in the phase, that this node was removed from its cluster.
    pub(crate) fn removed(&self) {
        if self.is(&Phase::Removed) {
            return;
        }
        tracing::info!("this node was removed from its cluster");
        if let Err(error) = self.identity.set_stage(Stage::Left) {
            tracing::error!(%error, "the identity file cannot be written");
        }
        self.enter(Phase::Removed);
    }
}
