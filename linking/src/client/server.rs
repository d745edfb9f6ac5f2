//! What the connections of one link on this node know of its server.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spanmq_link_protocol::line::{Line, LineReport};

use super::breaker::Breaker;
use super::meter::Meter;

#[derive(Debug, Default)]
pub(crate) struct Server {
    pub(super) breaker: Breaker,
    pub(crate) line: Mutex<Line>,
    /// The time of the last TCP handshake.
    pub(super) round_trip: Mutex<Duration>,
    /// A proxy on the way seems to acknowledge bytes long before the remote has them.
    pub(super) is_behind_buffer: AtomicBool,
    pub(crate) nodes: Mutex<Nodes>,
    pub(crate) meter: Arc<Meter>,
}

impl Server {
    /// Knows nothing, and goes on counting.
    pub(crate) fn renewed(&self) -> Self {
        Self { meter: self.meter.clone(), ..Self::default() }
    }

    pub(crate) fn line_report(&self) -> LineReport {
        let now = Instant::now();
        let is_capped = self.meter.throttle.lock().is_limiting(now);
        LineReport { is_capped, ..self.line.lock().report(now) }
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
