//! The backlogs and the losses of the links, for the node's metrics and alarms (decision 95).

use std::time::Duration;

use spanmq_link_protocol::config::BufferMode;
use spanmq_queue::HolderKind;
use spanmq_queue::backlog::{Backlog, End, Limit, Size};
use spanmq_queue::loss::Tally;

use crate::Linking;
use crate::registry::LinkState;

impl Linking {
    /// The backlog of each link on this node.
    #[must_use]
    pub fn backlogs(&self) -> Vec<Backlog> {
        self.registry.all().iter().filter_map(|link| backlog(link)).collect()
    }

    /// Returns the losses since the last call.
    #[must_use]
    pub fn take_losses(&self) -> Tally {
        for link in self.registry.all() {
            let buffer = link.buffer.read().clone();
            // A buffer that is locked keeps its losses for the next call.
            let lost = buffer.and_then(|it| it.try_lock().map(|mut it| it.take_losses()));
            let name = link.entry.read().config.name.clone();
            self.registry.report_loss(&name, &lost.unwrap_or_default());
        }
        std::mem::take(&mut *self.registry.losses.lock())
    }
}

fn backlog(link: &LinkState) -> Option<Backlog> {
    let (stats, config) = (link.buffer_stats()?, link.entry.read().config.clone());
    let age_ms = spanmq_clock::expiry_clock_ms().saturating_sub(stats.oldest_at_ms?);
    let (configured, room) = match config.buffer.mode {
        BufferMode::Disk => (&config.buffer.disk_max_bytes, Limit::Disk),
        BufferMode::Memory => (&config.buffer.memory_max_bytes, Limit::Memory),
    };
    let limit = if stats.limit_bytes < configured.as_bytes() { room } else { Limit::Bytes };
    let age = Duration::from_millis(age_ms);
    let by_size = stats.full_in_s.map(|it| End { after: Duration::from_secs(it), limit });
    Some(Backlog {
        holder: HolderKind::Link.named(config.name.as_str()),
        size: Size { messages: stats.messages, bytes: stats.bytes },
        memory_bytes: if room == Limit::Memory { stats.memory_bytes } else { 0 },
        age: Some(age),
        end: End::first([by_size.filter(|it| it.is_trusted_after(age)), stats.end_by_age]),
    })
}
