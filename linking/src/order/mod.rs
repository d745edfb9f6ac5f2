//! Keeps order at the remote where a link's own order ends: between its connections, its classes, and
//! the buffers of different nodes (decision 48).
//!
//! `values` makes the newest value the last one on each topic. `moves` keeps each publisher's order
//! through a planned move, and `recovery` through a failover.

pub(crate) mod moves;
mod receipts;
pub(crate) mod recovery;
pub(crate) mod values;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use spanmq_state::{Millis, NodeId};
use spanmq_supervisor::Supervisor;

use crate::context::Common;
use crate::nodes::{self, Kind};
use crate::registry::LinkState;

const PERIOD: Duration = Duration::from_millis(250);
const ASK_LIMIT: Duration = Duration::from_secs(1);

/// Starts the tasks of all parts. Call it before any link starts.
pub(crate) fn start(common: &Common, lost_after: Duration, supervisor: &Supervisor) {
    moves::read(common);
    let [first, second, third, fourth] = [common; 4].map(Common::clone);
    supervisor.spawn("last values of links", move || values::correct(first.clone()));
    supervisor.spawn("own link backlogs", move || moves::remove_own(second.clone()));
    supervisor
        .spawn("other link backlogs", move || moves::remove_stalled(third.clone(), lost_after));
    supervisor.spawn("link backlogs after a restart", move || moves::mark_restart(fourth.clone()));
}

/// How far a node has sent one class of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Front {
    /// The date of the oldest message that the remote has not acknowledged, by the cluster clock. With
    /// `latest`, it is that of the first one, and older values of other topics can wait behind it. A
    /// repeat can then precede its original, which only makes that the duplicate.
    oldest_ms: Option<Millis>,
    /// Changes whenever this class's backlog moves, or one that is sent before it.
    progress: u64,
    /// Messages up to this date may have been recovered from the buffer of a lost node.
    recovered_ms: Millis,
}

impl Front {
    pub(crate) fn here(common: &Common, state: &LinkState, class: &str) -> Option<Self> {
        let buffer = state.buffer.read().clone()?;
        let offset_ms = common.clock_offset_ms();
        let date = |at_ms: u64| at_ms.saturating_add_signed(offset_ms);
        let buffer = buffer.lock();
        let (oldest_ms, progress) = buffer.front(class);
        let recovered_ms = date(buffer.recovered_ms);
        Some(Self { oldest_ms: oldest_ms.map(date), progress, recovered_ms })
    }

    /// `None` if the node does not answer, or has not opened the link's buffer.
    async fn of(common: &Common, node: NodeId, link: &str, class: &str) -> Option<Self> {
        if node == common.node_id {
            return Self::here(common, &*common.registry.get(link)?, class);
        }
        let request = nodes::request(Kind::Front, link, [class.as_bytes()]);
        nodes::parse(&common.ports.cluster.ask(node, request, ASK_LIMIT).await?)?
    }

    fn has_passed(self, date_ms: Millis) -> bool {
        self.oldest_ms.is_none_or(|oldest| oldest > date_ms)
    }
}

/// Whether this node's buffer of `link` may still hold messages that another node has recovered.
pub(crate) fn may_be_recovered(common: &Common, link: &str) -> bool {
    let cluster = &common.ports.cluster;
    let is_of_link = |it: receipts::Receipt| *it.source.link == *link;
    !cluster.has_lease() || cluster.get(|it| receipts::receipts(it, common.node_id).any(is_of_link))
}
