//! A watch on the leader and the membership. openraft's metrics change several times per entry, so
//! tasks that need only these two values wait here instead.

use openraft::ServerState;
use spanmq_membership::MemberSet;
use tokio::sync::watch;

use super::{MetricsWatch, Silence};
use crate::types::{LogId, Metrics, NodeId};

/// The rarely changing part of the Raft metrics: leadership and membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Topology {
    pub(crate) leader: Option<NodeId>,
    /// The current term if this node is the leader, otherwise `None`.
    pub(crate) leads_in: Option<u64>,
    membership: (Option<LogId>, bool),
}

impl Topology {
    fn of(metrics: &Metrics, silence: &Silence) -> Self {
        Self {
            leader: silence.leader(metrics),
            leads_in: (metrics.state == ServerState::Leader).then_some(metrics.current_term),
            membership: membership(metrics),
        }
    }

    /// Derives a watch from `metrics` that is updated until Raft stops. It may lag behind the
    /// metrics, but is never ahead of them.
    pub(crate) fn follow(mut metrics: MetricsWatch, silence: Silence) -> watch::Receiver<Self> {
        let mut silent = silence.watch();
        let mut known = Self::of(&metrics.borrow(), &silence);
        let (sender, receiver) = watch::channel(known);
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    biased;
                    runs = metrics.until(|now| Self::of(now, &silence) != known) => if !runs {
                        return;
                    },
                    Ok(()) = silent.changed() => {}
                }
                known = Self::of(&metrics.borrow(), &silence);
                sender.send_replace(known);
            }
        });
        receiver
    }
}

/// The log ID of the latest membership entry, and whether that entry is committed.
pub(crate) fn membership(metrics: &Metrics) -> (Option<LogId>, bool) {
    let at = *metrics.membership_config.log_id();
    (at, at.map(|id| id.index) <= metrics.last_applied.map(|id| id.index))
}

/// The membership according to the latest membership entry in the log, committed or not.
pub(crate) fn member_set(metrics: &Metrics) -> MemberSet {
    let members = metrics.membership_config.membership();
    MemberSet {
        voters: members.get_joint_config().clone(),
        nodes: members.nodes().map(|(id, info)| (*id, info.clone())).collect(),
        is_committed: membership(metrics).1,
    }
}
