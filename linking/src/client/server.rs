//! What the connections of one link on this node know of its server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_link_protocol::line::Line;
use spanmq_link_protocol::status::LineMetrics;

use super::breaker::Breaker;

#[derive(Debug, Default)]
pub(crate) struct Server {
    pub(super) breaker: Breaker,
    pub(crate) line: Mutex<Line>,
    /// The time of the last TCP handshake.
    pub(super) round_trip: Mutex<Duration>,
    /// A proxy on the way seems to acknowledge bytes long before the remote has them.
    pub(super) is_behind_buffer: AtomicBool,
    pub(crate) nodes: Mutex<Nodes>,
    pub(super) bytes: Arc<LineBytes>,
}

impl Server {
    /// Knows nothing, and goes on counting.
    pub(crate) fn renewed(&self) -> Self {
        Self { bytes: self.bytes.clone(), ..Self::default() }
    }

    pub(crate) fn line_metrics(&self) -> LineMetrics {
        let [sent, received, sent_uncompressed, received_uncompressed] =
            self.bytes.all().map(|it| it.load(Ordering::Relaxed));
        LineMetrics { sent, received, sent_uncompressed, received_uncompressed }
    }

    pub(crate) fn reset_line_metrics(&self) {
        self.bytes.all().iter().for_each(|it| it.store(0, Ordering::Relaxed));
    }
}

/// The counters of [`LineMetrics`].
#[derive(Debug, Default)]
pub(super) struct LineBytes {
    pub(super) sent: AtomicU64,
    pub(super) received: AtomicU64,
    pub(super) sent_uncompressed: AtomicU64,
    pub(super) received_uncompressed: AtomicU64,
}

impl LineBytes {
    fn all(&self) -> [&AtomicU64; 4] {
        [&self.sent, &self.received, &self.sent_uncompressed, &self.received_uncompressed]
    }
}

/// The remote's nodes, as far as connections have met them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Nodes {
    /// The ID of the last one, and how many it says there are.
    pub(crate) last: Option<(u64, usize)>,
    /// One name has several addresses, or has led to several nodes.
    pub(crate) has_alternatives: bool,
}

impl Nodes {
    pub(super) fn met(&mut self, node: Option<(u64, usize)>) {
        let before = std::mem::replace(&mut self.last, node);
        self.has_alternatives |= before.zip(node).is_some_and(|(before, now)| before.0 != now.0);
    }
}
