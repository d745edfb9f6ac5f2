//! Limits how many unacknowledged bytes the connections of a link may have in their sockets.
//!
//! A socket buffer can accept minutes' worth of data for a slow line. Messages in it cannot expire,
//! and they delay pings and routes. The connections together may therefore have only as many bytes
//! outstanding as the line has transferred in five seconds. On a fast line this budget doubles with
//! each round trip and soon stops being a limit.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// The period over which a line's throughput is measured: well above a satellite round trip, and
/// well below every timeout of a link.
const PERIOD: Duration = Duration::from_secs(5);
/// Unacknowledged bytes allowed above the line's measured capacity, so that a higher capacity can
/// be discovered.
const FLOOR_BYTES: u64 = 4 * 1024;
/// Initial capacity estimate. Together with `FLOOR_BYTES`, about TCP's initial window.
const FIRST_BYTES: u64 = 12 * 1024;

/// The throughput estimate and send budget shared by all connections of one link on one node.
#[derive(Debug)]
pub struct Line {
    /// Estimated bytes that the line transfers in one `PERIOD`.
    capacity: u64,
    /// Number of connections with unacknowledged bytes.
    busy: u64,
    period: Period,
    last: LineReport,
    moved_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct Period {
    began: Option<Instant>,
    acknowledged: u64,
    /// Whether, in this period, a connection had more to send than its budget or socket allowed.
    was_full: bool,
}

/// The measured throughput and congestion of a line, as shown in the link's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LineReport {
    /// Throughput in the last period, counting bytes acknowledged by TCP.
    pub bytes_per_s: u64,
    /// In the last period, the link had more to send than the line could transfer.
    pub is_saturated: bool,
    /// Whether data waiting to be sent over the line has advanced in the last five seconds.
    pub is_moving: bool,
    /// The link's rate limit (`cap.rate`) is delaying messages.
    pub is_capped: bool,
}

impl Default for Line {
    fn default() -> Self {
        let (period, last) = Default::default();
        Self { capacity: FIRST_BYTES, busy: 0, period, last, moved_at: None }
    }
}

impl Line {
    /// Records that a connection's unacknowledged bytes changed from `before` to `now`.
    pub fn holds(&mut self, before: u64, now: u64) {
        self.busy = (self.busy + u64::from(now > 0)).saturating_sub((before > 0).into());
    }

    /// Records that TCP has acknowledged `bytes` more.
    pub fn acknowledged(&mut self, now: Instant, bytes: u64) {
        self.roll(now);
        self.period.acknowledged += bytes;
        self.capacity = self.capacity.max(self.period.acknowledged);
    }

    /// Records that data waiting to be sent has advanced; see [`LineReport::is_moving`].
    pub fn moved(&mut self, now: Instant) {
        self.moved_at = Some(now);
    }

    /// How many more bytes a connection with `unacknowledged` bytes may write; its last message may
    /// exceed that. Each connection has its own share, so a large message blocks no other
    /// connection.
    pub fn room(&mut self, unacknowledged: u64, is_socket_full: bool) -> usize {
        let sharing = (self.busy + u64::from(unacknowledged == 0)).max(1);
        let share = (FLOOR_BYTES + self.capacity).div_ceil(sharing);
        let room = share.saturating_sub(unacknowledged);
        // Allow no write until a quarter of this connection's share of the byte budget is free,
        // because smaller writes would produce small TCP packets.
        let is_full = is_socket_full || room < share.div_ceil(4);
        self.period.was_full |= is_full;
        if is_full { 0 } else { usize::try_from(room).unwrap_or(usize::MAX) }
    }

    pub fn report(&mut self, now: Instant) -> LineReport {
        self.roll(now);
        let is_moving = self.moved_at.is_some_and(|at| now.saturating_duration_since(at) < PERIOD);
        LineReport { is_moving, ..self.last }
    }

    fn roll(&mut self, now: Instant) {
        let lasted = now.saturating_duration_since(*self.period.began.get_or_insert(now));
        if lasted < PERIOD {
            return;
        }
        let ended =
            std::mem::replace(&mut self.period, Period { began: Some(now), ..Period::default() });
        let bytes_per_s = (ended.acknowledged as f64 / lasted.as_secs_f64()) as u64;
        // Replace the capacity estimate only if the line was saturated in this period. Otherwise
        // the throughput shows the demand, not the capacity.
        if ended.was_full {
            self.capacity = bytes_per_s * PERIOD.as_secs();
        }
        self.last = LineReport { bytes_per_s, is_saturated: ended.was_full, ..Default::default() };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const STEP: Duration = Duration::from_millis(10);

    /// Eight connections send messages of 1,000 bytes for a minute. Returns the line's utilization,
    /// and the longest time that a message spent in the socket and on the line.
    fn backlog_on(bytes_per_s: u32, round_trip: Duration) -> (f64, Duration) {
        let (start, mut line) = (Instant::now(), Line::default());
        let (mut held, mut on_line, mut free_at) = ([0; 8], VecDeque::new(), start);
        let (mut crossed, mut longest) = (0, Duration::ZERO);
        for now in (0..6_000).map(|step| start + STEP * step) {
            while let Some((_, sent, connection)) = on_line.pop_front_if(|(at, _, _)| *at <= now) {
                let connection: usize = connection;
                line.holds(held[connection], held[connection] - 1_000);
                line.acknowledged(now, 1_000);
                held[connection] -= 1_000;
                (crossed, longest) = (crossed + 1_000, longest.max(now - sent));
            }
            for (connection, held) in held.iter_mut().enumerate() {
                for _ in 0..line.room(*held, false).div_ceil(1_000) {
                    line.holds(*held, *held + 1_000);
                    *held += 1_000;
                    free_at = free_at.max(now) + Duration::from_secs(1_000) / bytes_per_s;
                    on_line.push_back((free_at + round_trip, now, connection));
                }
            }
        }
        (f64::from(crossed) / f64::from(bytes_per_s * 60), longest)
    }

    #[test]
    fn busy_senders_saturate_the_line_but_messages_wait_only_briefly_in_sockets() {
        for (bytes_per_s, round_trip_ms) in [(2_500, 1_500), (32_000, 600), (1_250_000, 100)] {
            let (used, longest) = backlog_on(bytes_per_s, Duration::from_millis(round_trip_ms));
            assert!(used > 0.95, "{bytes_per_s} B/s: {used}");
            assert!(longest < Duration::from_secs(22), "{bytes_per_s} B/s: {longest:?}");
        }
    }

    #[test]
    fn large_message_does_not_block_other_connections() {
        let mut line = Line::default();
        line.holds(0, 800_000);
        assert_eq!(line.room(800_000, false), 0);
        assert!(line.room(0, false) > 0);
    }

    #[test]
    fn capacity_estimate_drops_only_after_a_saturated_period() {
        let (start, mut line) = (Instant::now(), Line::default());
        line.acknowledged(start, 10_000_000);
        line.acknowledged(start + PERIOD * 10, 1_000);
        line.acknowledged(start + PERIOD * 20, 10_000);
        assert!(line.room(0, false) > 10_000_000);
        line.room(0, true);
        let report = line.report(start + PERIOD * 21);
        assert_eq!((report.bytes_per_s, report.is_saturated), (2_000, true));
        assert!(line.room(0, false) < 20_000);
    }
}
