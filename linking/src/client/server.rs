//! State about the remote server that one link's connections on this node share.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spanmq_link_protocol::line::{KeepAlive, Line, LineReport, Probes};
use spanmq_link_protocol::skew::RemoteTime;

use super::breaker::Breaker;
use super::meter::Meter;
use super::tls::Sessions;

#[derive(Debug, Default)]
pub(crate) struct Server {
    pub(super) breaker: Breaker,
    /// The time of the last call of [`Self::retry_now`].
    pub(super) hurried_at: Mutex<Option<Instant>>,
    pub(super) keep_alive: Mutex<KeepAlive>,
    pub(super) tls: Sessions,
    pub(crate) line: Mutex<Line>,
    pub(super) probes: Mutex<Probes>,
    /// The duration of the last TCP handshake.
    pub(super) round_trip: Mutex<Duration>,
    /// Whether a proxy on the path seems to acknowledge bytes long before the remote receives them.
    pub(super) is_behind_buffer: AtomicBool,
    /// Whether the remote seems to have dropped a QoS 0 message before it recorded its topic alias.
    pub(super) misses_aliases: AtomicBool,
    /// Whether the last connection led to a hub that understands a site's initial values.
    pub(crate) takes_initial_values: AtomicBool,
    /// Whether the remote answers queries for retained messages, once this node knows.
    pub(crate) answers_fetches: Mutex<Option<bool>>,
    pub(crate) nodes: Mutex<Nodes>,
    time: Mutex<Option<RemoteTime>>,
    pub(crate) meter: Arc<Meter>,
}

impl Server {
    /// Returns a copy that keeps only the link's traffic meter, and resets everything that was
    /// learned about the remote server.
    pub(crate) fn renewed(&self) -> Self {
        Self { meter: self.meter.clone(), ..Self::default() }
    }

    /// Ends the pauses of the connections that the remote has refused.
    pub(crate) fn retry_now(&self) {
        *self.hurried_at.lock() = Some(Instant::now());
    }

    /// Whether [`Self::retry_now`] was called after `since`.
    pub(crate) fn is_hurried(&self, since: Instant) -> bool {
        *self.hurried_at.lock() > Some(since)
    }

    /// Notes the time in a CONNACK that has just arrived, and returns it.
    pub(super) fn told_time(&self, told_ms: u64, round_trip: Duration) -> RemoteTime {
        let at_ms = spanmq_clock::Instant::now().since_boot_ms();
        *self.time.lock().insert(RemoteTime { told_ms, at_ms, round_trip })
    }

    /// How far the remote's clock is ahead of this cluster's, if it has told its time and they differ.
    pub(crate) fn clock_skew_ms(&self) -> Option<i64> {
        ahead_ms((*self.time.lock())?)
    }

    /// The time to add to the timestamps on a connection whose own CONNACK has told `own`.
    ///
    /// A later CONNACK may come from a member that has not taken a step of its cluster's clock yet, while
    /// the receiver allows only for the steps since its own CONNACK. So the later of both clocks counts.
    pub(crate) fn remote_ahead_ms(&self, own: Option<RemoteTime>) -> i64 {
        let or_zero = |ms: Option<i64>| ms.unwrap_or(0);
        or_zero(self.clock_skew_ms()).max(or_zero(own.and_then(ahead_ms)))
    }

    pub(crate) fn line_report(&self) -> LineReport {
        let now = Instant::now();
        let is_capped = self.meter.throttle.lock().is_limiting(now);
        LineReport { is_capped, ..self.line.lock().report(now) }
    }
}

fn ahead_ms(time: RemoteTime) -> Option<i64> {
    time.ahead_ms(spanmq_clock::Instant::now().since_boot_ms(), spanmq_clock::timestamp_ms())
}

/// Information about the remote cluster's nodes, gathered while connecting.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Nodes {
    /// The ID of the last node connected to, and the cluster size that it reported.
    pub(crate) last: Option<(u64, usize)>,
    /// Whether a host name resolves to several addresses, or connections have reached several
    /// nodes.
    pub(crate) has_alternatives: bool,
}

impl Nodes {
    pub(super) fn met(&mut self, node: Option<(u64, usize)>) {
        let before = std::mem::replace(&mut self.last, node);
        self.has_alternatives |= before.zip(node).is_some_and(|(before, now)| before.0 != now.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connack_of_a_member_that_lags_behind_a_step_does_not_set_other_connections_back() {
        let server = Server::default();
        let tell = |ms| server.told_time(spanmq_clock::timestamp_ms() + ms, Duration::ZERO);
        let minutes = |own| (server.remote_ahead_ms(Some(own)) + 30_000) / 60_000;
        let (stepped, lagging) = (tell(600_000), tell(0));
        assert_eq!([stepped, lagging].map(minutes), [10, 0]);
        tell(600_000);
        assert_eq!([stepped, lagging].map(minutes), [10, 10]);
    }
}
