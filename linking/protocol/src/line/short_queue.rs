//! Limits the data queued on the way to a remote, so that an urgent message is delayed by only
//! about a second.
//!
//! TCP acknowledgements do not reveal the buffers of a proxy, a modem or the remote itself. A ping
//! therefore follows each portion of data, and its response proves that the remote has read that
//! far. A connection may have as many unread bytes as the remote has read in the last one and a
//! half round trips, plus a small allowance.
//!
//! During a download, the responses wait behind the incoming data, and say nothing about the
//! outgoing direction. A connection may therefore also send a fraction of what it has received
//! since its oldest unanswered ping, as far as TCP has acknowledged its earlier data.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::Traffic;

/// A connection may have as many unread bytes as the remote has read recently, plus this many, so
/// that the sending rate can grow.
const FLOOR_BYTES: u64 = 4 * 1024;
/// Lengthens the period over which the bytes that the remote has read are counted, so that a short
/// pause of the sender does not lower the limit on unread bytes.
const SLACK: Duration = Duration::from_millis(250);
/// Minimum interval between round-trip probes. A probe pauses sending until the line is empty, to
/// detect an increased round-trip time.
const PROBE_PERIOD: Duration = Duration::from_secs(30);
/// A response that follows this many incoming bytes may have waited behind them.
const DOWNLOAD_BYTES: u64 = 16 * 1024;
/// During a download, one byte may be sent for this many received. The outgoing direction of a line
/// is often the slower one.
const DOWNLOAD_RATIO: u64 = 4;
/// Maximum number of unanswered pings that are tracked.
const PINGS_MAX: usize = 1_024;

/// Limits the bytes that one connection has written and the remote has not read yet.
#[derive(Debug)]
pub struct ShortQueue {
    round_trip: Duration,
    unanswered: VecDeque<Ping>,
    /// Bytes written up to the last ping.
    pinged: u64,
    read: u64,
    /// Bytes received from the remote.
    received: u64,
    /// Recent ping responses, each with the total bytes that the remote had read before it.
    answers: VecDeque<(Instant, u64)>,
    probed_at: Option<Instant>,
    /// A round-trip probe is running: nothing is written until every ping is answered.
    is_probing: bool,
}

#[derive(Debug)]
struct Ping {
    at: Instant,
    written: u64,
    received: u64,
    /// The ping was sent with almost nothing queued ahead, so it measures the pure round trip.
    is_on_idle_line: bool,
}

impl ShortQueue {
    /// Creates the limiter for a connection on which `written` bytes were already written, and read
    /// by the remote. `round_trip` is the first estimate of the round-trip time.
    pub fn new(written: u64, round_trip: Duration) -> Self {
        let (unanswered, answers, probed_at, is_probing) = Default::default();
        let (pinged, read) = (written, written);
        Self { round_trip, unanswered, pinged, read, received: 0, answers, probed_at, is_probing }
    }

    /// Records the total bytes received from the remote.
    pub fn received(&mut self, bytes: u64) {
        self.received = bytes;
        self.is_probing &= self.incoming() < DOWNLOAD_BYTES;
    }

    pub fn pinged(&mut self, now: Instant, written: u64) {
        if self.unanswered.len() == PINGS_MAX {
            self.unanswered.pop_front();
        }
        let ends_probe = self.is_probing && self.unanswered.is_empty();
        self.is_probing &= !ends_probe;
        let is_on_idle_line = ends_probe || written - self.read <= FLOOR_BYTES;
        self.unanswered.push_back(Ping {
            at: now,
            written,
            received: self.received,
            is_on_idle_line,
        });
        self.pinged = written;
    }

    /// Records a PINGRESP, and updates the round-trip time and the bytes read.
    pub fn answered(&mut self, now: Instant) {
        let was_delayed = self.incoming() >= DOWNLOAD_BYTES;
        let Some(ping) = self.unanswered.pop_front() else { return };
        let took = now.saturating_duration_since(ping.at);
        // Let only a ping that was sent on an idle line raise the round-trip estimate, because
        // other pings also waited behind this connection's queued data.
        let is_pure = ping.is_on_idle_line && !was_delayed;
        self.round_trip = if is_pure { took } else { took.min(self.round_trip) };
        let is_late = took > self.horizon() * 2 && !was_delayed;
        if is_late && self.probed_at.is_none_or(|at| at + PROBE_PERIOD < now) {
            (self.probed_at, self.is_probing) = (Some(now), true);
        }
        self.answers.push_back((now, self.read));
        self.read = ping.written;
        self.forget_old_answers(now);
    }

    /// Whether a ping is due: enough bytes were written since the last one, or the line has emptied
    /// for a round-trip probe.
    pub fn wants_ping(&self, written: u64) -> bool {
        written - self.pinged >= self.portion() || (self.is_probing && self.unanswered.is_empty())
    }

    /// How many bytes the caller may write before it must call this again. The last message that it
    /// writes may go beyond that number.
    pub fn room(&mut self, now: Instant, traffic: Traffic) -> usize {
        self.forget_old_answers(now);
        let presumed = traffic.acknowledged.min(self.read + self.incoming() / DOWNLOAD_RATIO);
        let unread = traffic.written.saturating_sub(self.read.max(presumed));
        let has_room = !self.is_probing && unread + self.portion() <= self.limit();
        if has_room { usize::try_from(self.portion()).unwrap_or(usize::MAX) } else { 0 }
    }

    /// The number of bytes to write between two pings.
    pub fn portion(&self) -> u64 {
        (self.limit() / 8).max(FLOOR_BYTES / 2)
    }

    /// The bytes received since the oldest unanswered ping was sent.
    fn incoming(&self) -> u64 {
        self.unanswered.front().map_or(0, |ping| self.received - ping.received)
    }

    fn limit(&self) -> u64 {
        FLOOR_BYTES + self.answers.front().map_or(0, |(_, before)| self.read - before)
    }

    fn horizon(&self) -> Duration {
        self.round_trip * 3 / 2 + SLACK
    }

    fn forget_old_answers(&mut self, now: Instant) {
        let horizon = self.horizon();
        while self.answers.pop_front_if(|(at, _)| *at + horizon < now).is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(5);

    /// The counts behind a proxy that acknowledges everything at once.
    fn buffered(written: u64) -> Traffic {
        Traffic { written, acknowledged: written, received: 0 }
    }

    /// Sends without pause while 20 kB/s arrive for 30 s, ahead of all responses. Returns the bytes
    /// sent, and the longest pause.
    fn during_download(
        queue: &mut ShortQueue,
        start: Instant,
        is_acknowledged: bool,
    ) -> (u64, Duration) {
        let (mut written, mut sent_at, mut longest) = (0, start, Duration::ZERO);
        for step in 0..6_000 {
            let now = start + STEP * step;
            queue.received(u64::from(step) * 100);
            if queue.wants_ping(written) {
                queue.pinged(now, written);
            }
            let acknowledged = if is_acknowledged { written } else { 0 };
            let room = queue.room(now, Traffic { acknowledged, ..buffered(written) }) as u64;
            longest = longest.max(now - sent_at);
            if room > 0 {
                (written, sent_at) = (written + room, now);
            }
        }
        (written, longest)
    }

    #[test]
    fn sending_continues_while_responses_wait_behind_a_download() {
        let (start, round_trip) = (Instant::now(), Duration::from_millis(50));
        let mut queue = ShortQueue::new(0, round_trip);
        let (written, longest) = during_download(&mut queue, start, true);
        assert!((140_000..160_000).contains(&written), "{written}");
        assert!(longest < Duration::from_secs(1), "{longest:?}");
        queue.answered(start + STEP * 6_000);
        assert_eq!((queue.round_trip, queue.is_probing), (round_trip, false));
    }

    #[test]
    fn download_does_not_lengthen_the_queue_of_a_blocked_upload() {
        let mut queue = ShortQueue::new(0, Duration::from_millis(50));
        assert_eq!(during_download(&mut queue, Instant::now(), false).0, FLOOR_BYTES);
    }

    /// Sends messages of 1,000 bytes for two minutes. Returns the line's utilization and the
    /// longest queueing delay in the second minute.
    fn backlog_on(bytes_per_s: u32, round_trip: impl Fn(u32) -> u64) -> (f64, Duration) {
        let start = Instant::now();
        let mut queue = ShortQueue::new(0, Duration::from_millis(round_trip(0)));
        let (mut written, mut free_at, mut answers) = (0, start, VecDeque::new());
        let (mut crossed, mut longest) = (0, Duration::ZERO);
        for step in 0..24_000 {
            let now = start + STEP * step;
            while answers.pop_front_if(|at| *at <= now).is_some() {
                queue.answered(now);
            }
            loop {
                if queue.wants_ping(written) {
                    queue.pinged(now, written);
                    answers.push_back(free_at + Duration::from_millis(round_trip(step / 200)));
                }
                let bytes = queue.room(now, buffered(written)).next_multiple_of(1_000) as u32;
                if bytes == 0 {
                    break;
                }
                written += u64::from(bytes);
                free_at = free_at.max(now) + Duration::from_secs(bytes.into()) / bytes_per_s;
                if step >= 12_000 {
                    (crossed, longest) = (crossed + bytes, longest.max(free_at - now));
                }
            }
        }
        (f64::from(crossed) / f64::from(bytes_per_s * 60), longest)
    }

    #[test]
    fn continuous_sending_uses_the_full_bandwidth_with_a_short_queueing_delay() {
        for (bytes_per_s, round_trip_ms, longest_ms) in
            [(20_000, 600, 1_100), (20_000, 20, 800), (1_250_000, 100, 500), (2_500, 1_500, 6_000)]
        {
            let (used, longest) = backlog_on(bytes_per_s, |_| round_trip_ms);
            assert!(used > 0.9, "{bytes_per_s} B/s: {used}");
            assert!(longest.as_millis() < longest_ms, "{bytes_per_s} B/s: {longest:?}");
        }
    }

    #[test]
    fn increased_round_trip_time_is_remeasured() {
        let (used, _) = backlog_on(20_000, |second| if second < 10 { 50 } else { 2_000 });
        assert!(used > 0.9, "{used}");
    }

    /// When the round trip drops from 600 to 50 ms, the queueing delay may grow by at most those
    /// 550 ms.
    #[test]
    fn shorter_round_trip_does_not_increase_total_latency() {
        let (_, before) = backlog_on(20_000, |_| 600);
        let (_, after) = backlog_on(20_000, |second| if second < 10 { 600 } else { 50 });
        assert!(after <= before + Duration::from_millis(550), "{before:?}, {after:?}");
    }
}
