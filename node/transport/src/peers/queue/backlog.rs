//! Reports a peer's queue to the node's ledgers of room and of losses (decisions 94 and 95).

use std::time::{Duration, Instant};

use spanmq_queue::backlog::{Backlog, Filling, Size};
use spanmq_queue::room::Owner;
use spanmq_queue::{Holder, HolderKind};
use spanmq_state::NodeId;

use super::PeerQueue;
use crate::peers::Common;

/// How often a small queue asks for room. A larger one asks at each tick.
const SETTLE_PERIOD: Duration = Duration::from_secs(1);

/// Names the queue after its home, or else its member. A removed one has only its ID.
pub(super) fn holder(common: &Common, home: NodeId) -> Holder {
    let state = common.raft.state();
    let name = state.cluster().home(home).map(|it| it.name.clone());
    let name = name.or_else(|| state.cluster().member(home).map(|it| it.name.clone()));
    HolderKind::Spool.named(name.unwrap_or_else(|| format!("node {home}").into()))
}

impl PeerQueue {
    /// Reports the queue's size, and tells it how far it may grow or must shrink.
    pub(super) fn settle_surplus(&mut self) {
        let is_recent = self.settled_at.is_some_and(|at| at.elapsed() < SETTLE_PERIOD);
        if is_recent && self.outbound.machine().is_small() {
            return;
        }
        self.settled_at = Some(Instant::now());
        let report = self.outbound.machine().report();
        let (verdicts, outlook) = self.common.space.settle(Owner::Spool(self.node), report);
        self.outbound.machine().follow(verdicts.first().copied().unwrap_or_default(), outlook);
    }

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
        let memory_bytes = self.outbound.machine().taken().memory.bytes;
        self.common
            .backlogs
            .lock()
            .insert(self.node, Backlog { holder, size, memory_bytes, age, end });
    }
}
