//! Measures what uses this node's memory and disk, for `GET /cluster/usage`.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::sync::Arc;

use spanmq_api::{DiskUsage, MemoryUsage, NodeUsage, UsageKind, UsagePart};
use spanmq_linking::Linking;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;
use spanmq_segment::DiskSpace;

use crate::disk::warning::uses;
use crate::process::needed_memory;

/// Typical memory for a retained message besides its topic and payload.
const RETAINED_ENTRY_BYTES: u64 = 300;

/// The sources of the measurements.
pub(crate) struct UsageMeter {
    pub(crate) raft: RaftNode,
    pub(crate) broker: BrokerHandle,
    pub(crate) linking: Arc<Linking>,
    pub(crate) space: DiskSpace,
    pub(crate) data_dir: PathBuf,
}

impl UsageMeter {
    pub(crate) async fn measure(self: Arc<Self>, node: String) -> NodeUsage {
        let sessions = self.broker.session_memory().await;
        let memory = self.memory(sessions);
        let disk = spanmq_host::spawn_blocking(move || self.disk()).await.unwrap_or_default();
        NodeUsage { node, memory, disk }
    }

    fn memory(&self, sessions: u64) -> MemoryUsage {
        let (sockets, in_kernel) = self.broker.socket_bytes();
        let mut parts = vec![
            part(UsageKind::Sessions, sessions),
            part(UsageKind::Retained, self.retained_memory()),
            part(UsageKind::Sockets, sockets),
        ];
        for (name, bytes) in self.linking.memory_by_link() {
            parts.push(UsagePart { kind: UsageKind::Link, link: Some(name.to_string()), bytes });
        }
        let used_bytes = needed_memory().map_or_else(|| sum(&parts), |it| it + in_kernel);
        MemoryUsage {
            used_bytes,
            limit_bytes: self.broker.memory_limit(),
            high: self.broker.is_memory_high(),
            parts: largest_first(fit(parts, used_bytes)),
        }
    }

    fn retained_memory(&self) -> u64 {
        let on_disk = self.raft.payloads().stored_bytes();
        let state = self.raft.state();
        let retained = state.retained();
        retained.bytes().saturating_sub(on_disk) + retained.count() * RETAINED_ENTRY_BYTES
    }

    /// Blocks on the disk.
    fn disk(&self) -> DiskUsage {
        let uses = uses(&self.data_dir).into_iter();
        let parts: Vec<_> =
            uses.map(|((kind, link), bytes)| UsagePart { kind, link, bytes }).collect();
        let disk = self.space.measure();
        DiskUsage {
            used_bytes: sum(&parts),
            capacity_bytes: disk.map(|it| it.capacity),
            free_bytes: disk.map(|it| it.free),
            reserve_bytes: self.space.reserve(),
            at_reserve: self.space.is_closed(),
            parts: largest_first(parts),
        }
    }
}

const fn part(kind: UsageKind, bytes: u64) -> UsagePart {
    UsagePart { kind, link: None, bytes }
}

fn sum(parts: &[UsagePart]) -> u64 {
    parts.iter().map(|it| it.bytes).sum()
}

fn largest_first(mut parts: Vec<UsagePart>) -> Vec<UsagePart> {
    parts.sort_by_key(|it| Reverse(it.bytes));
    parts
}

/// Makes the estimates add up to `total`: scales them down if they exceed it, and adds the rest.
fn fit(mut parts: Vec<UsagePart>, total: u64) -> Vec<UsagePart> {
    let estimated = sum(&parts);
    if estimated > total {
        for it in &mut parts {
            it.bytes = (u128::from(it.bytes) * u128::from(total) / u128::from(estimated)) as u64;
        }
    }
    parts.push(part(UsageKind::Other, total - sum(&parts)));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_add_up_to_the_total_even_if_the_estimates_exceed_it() {
        let fitted = |total| {
            let parts = vec![part(UsageKind::Sessions, 200), part(UsageKind::Sockets, 100)];
            Vec::from_iter(fit(parts, total).iter().map(|it| it.bytes))
        };
        assert_eq!(fitted(1_000), [200, 100, 700]);
        assert_eq!(fitted(100), [66, 33, 1]);
    }
}
