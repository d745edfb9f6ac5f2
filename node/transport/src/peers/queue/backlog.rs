//! Reports the backlog and the losses of a peer's queue (decision 95).

use spanmq_queue::backlog::{Backlog, Filling, Size};
use spanmq_queue::{Holder, HolderKind};
use spanmq_state::NodeId;

use super::PeerQueue;
use crate::peers::Common;

/// Names the queue after its home, or else its member. A removed one has only its ID.
pub(super) fn holder(common: &Common, home: NodeId) -> Holder {
    let state = common.raft.state();
    let name = state.cluster().home(home).map(|it| it.name.clone());
    let name = name.or_else(|| state.cluster().member(home).map(|it| it.name.clone()));
    HolderKind::Spool.named(name.unwrap_or_else(|| format!("node {home}").into()))
}

impl PeerQueue {
    pub(super) fn report_backlog(&mut self) {
        if let Some(broker) = self.common.broker.get() {
            let lost = self.outbound.machine().take_losses();
            if !lost.is_empty() {
                broker.report_loss(holder(&self.common, self.node), &lost);
            }
        }
        let stats = self.outbound.machine().stats();
        let backlog = self.outbound.machine().backlog();
        let Some((since, max)) = backlog else {
            self.filling = Filling::default();
            self.common.backlogs.lock().remove(&self.node);
            return;
        };
        let size = Size { messages: stats.waiting as u64, bytes: stats.waiting_bytes as u64 };
        let end = self.filling.end(spanmq_clock::Instant::now().since_boot_ms(), size, max);
        let (holder, age) = (holder(&self.common, self.node), Some(since.elapsed()));
        self.common
            .backlogs
            .lock()
            .insert(self.node, Backlog { holder, size, memory_bytes: 0, age, end });
    }
}
