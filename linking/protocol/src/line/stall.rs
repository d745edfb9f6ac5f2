//! Detects early that one connection has lost its path, while the link's other connections work.
//!
//! Silence alone proves little, because the line may be slow, full or briefly down. So a connection
//! counts as cut off only if TCP acknowledges nothing on it, although a later ping on another
//! connection was answered. A slow remote is safe, as its kernel still acknowledges.

use std::time::{Duration, Instant};

use super::Traffic;

/// How long a stall lasts before the other connections are asked to ping. Two round trips are added.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// The least time that TCP gets for retransmissions, once the line is known to work. Four round trips
/// are added.
const GRACE: Duration = Duration::from_secs(4);
/// More unanswered bytes than this may have filled the receive window of a remote that is only slow.
const WINDOW_BYTES: u64 = 32 * 1024;

/// The pings of all connections that one node has to a link's remote.
#[derive(Debug, Default)]
pub struct Probes {
    wanted_at: Option<Instant>,
    /// When the last answered ping was sent, and when it was answered.
    answered: Option<(Instant, Instant)>,
    queueing_at: Option<Instant>,
}

impl Probes {
    /// Whether a connection whose last ping was sent at `pinged_at` should send another.
    pub fn wants_ping(&self, pinged_at: Instant) -> bool {
        self.wanted_at.is_some_and(|at| pinged_at < at)
    }

    pub fn answered(&mut self, now: Instant, pinged_at: Instant) {
        self.answered = Some((pinged_at, now));
    }

    /// Records that data queues on the line, where one connection can starve another.
    pub fn queueing(&mut self, now: Instant) {
        self.queueing_at = Some(now);
    }
}

/// Watches one connection that carries little data.
#[derive(Debug, Default)]
pub struct Stall {
    last: Traffic,
    /// The bytes written before the remote last sent something.
    answered_bytes: u64,
    /// Since when written bytes have been unacknowledged, with no progress.
    since: Option<Instant>,
    deadline: Option<Instant>,
}

impl Stall {
    /// Whether the connection should be replaced. Call it about once a second.
    pub fn is_cut_off(
        &mut self,
        now: Instant,
        traffic: Traffic,
        round_trip: Duration,
        probes: &mut Probes,
    ) -> bool {
        let before = std::mem::replace(&mut self.last, traffic);
        if traffic.received > before.received {
            self.answered_bytes = before.written;
        }
        if traffic.received > before.received || traffic.acknowledged > before.acknowledged {
            (self.since, self.deadline) = (None, None);
        }
        if traffic.acknowledged >= traffic.written
            || traffic.written > self.answered_bytes + WINDOW_BYTES
        {
            return false;
        }
        let since = *self.since.get_or_insert(now);
        if now >= since + PROBE_AFTER + round_trip * 2 && probes.wanted_at < Some(since) {
            probes.wanted_at = Some(now);
        }
        let answered = probes.answered.filter(|(pinged_at, _)| *pinged_at >= since);
        // After an outage of the whole line, TCP's back-off lasts as long again as the outage.
        let due = answered.map(|(pinged_at, at)| at + GRACE.max(at - since) + (at - pinged_at) * 4);
        self.deadline = self.deadline.or(due).filter(|_| probes.queueing_at < Some(since));
        self.deadline.is_some_and(|at| now >= at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What happens after a write at second 0.
    #[derive(Clone, Copy)]
    struct Case {
        bytes: u64,
        /// The second at which TCP acknowledges the write.
        acknowledged_at: u64,
        /// The first second in which another connection's ping is answered.
        line_back_at: u64,
        round_trip_s: u64,
        is_queueing: bool,
    }

    const NEVER: u64 = 1_000;
    const LOST: Case = Case {
        bytes: 100,
        acknowledged_at: NEVER,
        line_back_at: 0,
        round_trip_s: 0,
        is_queueing: false,
    };

    /// The second at which the connection counts as cut off, if it does within a minute.
    fn cut_off_at(case: Case) -> Option<u64> {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let (mut stall, mut probes, mut pinged) = (Stall::default(), Probes::default(), None);
        (0..60).find(|&second| {
            if pinged.is_none() && probes.wants_ping(start) {
                pinged = Some(second);
            }
            let is_due = |it: &u64| second == (it + case.round_trip_s).max(case.line_back_at);
            if let Some(pinged) = pinged.filter(is_due) {
                probes.answered(at(second), at(pinged));
            }
            if case.is_queueing {
                probes.queueing(at(second));
            }
            let acknowledged = if second >= case.acknowledged_at { case.bytes } else { 0 };
            let traffic = Traffic { written: case.bytes, acknowledged, received: 0 };
            stall.is_cut_off(at(second), traffic, Duration::ZERO, &mut probes)
        })
    }

    #[test]
    fn connection_is_cut_off_within_seconds_if_others_are_answered() {
        assert_eq!(cut_off_at(LOST), Some(6));
    }

    #[test]
    fn slow_remote_keeps_its_connection() {
        assert_eq!(cut_off_at(Case { acknowledged_at: 1, ..LOST }), None);
        assert_eq!(cut_off_at(Case { bytes: 500_000, ..LOST }), None, "a full receive window");
    }

    #[test]
    fn full_or_long_line_keeps_its_connection() {
        assert_eq!(cut_off_at(Case { is_queueing: true, ..LOST }), None);
        assert_eq!(cut_off_at(Case { round_trip_s: 3, acknowledged_at: 21, ..LOST }), None);
    }

    #[test]
    fn connection_outlasts_an_outage_of_the_whole_line_and_the_back_off_after_it() {
        for line_back_at in (1..30).chain([NEVER]) {
            let case = Case { line_back_at, acknowledged_at: 2 * line_back_at, ..LOST };
            assert_eq!(cut_off_at(case), None, "{line_back_at}");
        }
    }
}
