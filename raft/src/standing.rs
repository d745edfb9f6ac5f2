//! Who leads and who is a member. openraft's metrics change several times with each entry, so those
//! who wait for these two wait here.

use openraft::ServerState;
use spanmq_membership::MemberSet;
use tokio::sync::watch;

use crate::types::{LogId, Metrics, NodeId};

/// The part of the metrics that seldom changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) leader: Option<NodeId>,
    /// The term, while this node leads.
    pub(crate) leads_in: Option<u64>,
    membership: (Option<LogId>, bool),
}

impl Standing {
    fn of(metrics: &Metrics) -> Self {
        Self {
            leader: metrics.current_leader,
            leads_in: (metrics.state == ServerState::Leader).then_some(metrics.current_term),
            membership: membership(metrics),
        }
    }

    /// Follows the metrics until Raft ends. They are never older than the standing.
    pub(crate) fn follow(mut metrics: watch::Receiver<Metrics>) -> watch::Receiver<Self> {
        let (sender, receiver) = watch::channel(Self::of(&metrics.borrow_and_update()));
        tokio::spawn(async move {
            while metrics.changed().await.is_ok() {
                let now = Self::of(&metrics.borrow_and_update());
                sender.send_if_modified(|known| std::mem::replace(known, now) != now);
            }
        });
        receiver
    }
}

/// Where the membership stands in the log, and whether it is committed.
pub(crate) fn membership(metrics: &Metrics) -> (Option<LogId>, bool) {
    let at = *metrics.membership_config.log_id();
    (at, at.map(|id| id.index) <= metrics.last_applied.map(|id| id.index))
}

/// The members by the last entry in the log, committed or not.
pub(crate) fn member_set(metrics: &Metrics) -> MemberSet {
    let members = metrics.membership_config.membership();
    MemberSet {
        voters: members.get_joint_config().clone(),
        nodes: members.nodes().map(|(id, info)| (*id, info.clone())).collect(),
        is_committed: membership(metrics).1,
    }
}
