//! Distinguishes a slow connection from a dead one, and decides when to send pings.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// A ping is sent after this many bytes. Its response shows real progress even if a proxy sends the
/// TCP acknowledgements for the remote.
const PING_AFTER_BYTES: u64 = 64 * 1024;
/// Maximum number of unanswered pings that are tracked.
const PINGS_MAX: usize = 1_024;
/// TCP acknowledgements count as progress only if at least this many bytes were outstanding for
/// this long, because the kernel of a frozen remote still acknowledges small writes at once.
const WAITED: (u64, Duration) = (1_024, Duration::from_secs(1));
/// A request is timestamped before it is written, so a PINGRESP proves delivery only of requests
/// that are at least this much older than the ping.
const WRITE_DELAY: Duration = Duration::from_secs(1);
/// A ping that TCP has delivered but that is unanswered for this long may be in a proxy's buffer.
const BUFFERED_AFTER: Duration = Duration::from_secs(5);
/// The throughput assumed behind a buffering proxy, where progress cannot be observed.
const SLOWEST_BYTES_PER_S: u64 = 2_000;

/// How long new connections request a longer keep-alive after a packet has outlasted the last one.
const LENGTHENED_FOR: Duration = Duration::from_secs(3_600);

/// Byte counts of one connection since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    pub written: u64,
    /// Bytes acknowledged by the remote's TCP stack.
    pub acknowledged: u64,
    pub received: u64,
}

/// Says that a connection has sent or received data, so that requests that may be queued behind
/// this data get more time before they time out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The remote has read all requests sent up to this time, as it has answered a later ping.
    pub read_until: Option<Instant>,
}

impl Progress {
    /// Whether a request sent at `sent_at`, or its response, may still be queued behind other data.
    pub fn delays(self, sent_at: Instant) -> bool {
        self.read_until.is_none_or(|read_until| sent_at > read_until)
    }
}

/// The result of one liveness check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Verdict {
    pub is_dead: bool,
    pub wants_ping: bool,
    pub progress: Option<Progress>,
    /// The connection is busy transferring a queue of earlier data, so a new request must wait.
    pub is_queueing: bool,
}

#[derive(Debug, Clone, Copy)]
struct Mark {
    at: Instant,
    written: u64,
}

/// The keep-alive state of one connection.
#[derive(Debug)]
pub struct Liveness {
    ping_period: Duration,
    silence_max: Duration,
    is_behind_buffer: bool,
    unanswered: VecDeque<Mark>,
    pinged: Mark,
    since_ping: u64,
    pings: u64,
    answered: Option<Mark>,
    moved_at: Instant,
    last: Traffic,
    /// Snapshots of the bytes written, from about two seconds and one second ago.
    written: [Mark; 2],
    was_waiting: bool,
}

impl Liveness {
    /// Starts monitoring a connection. Set `is_behind_buffer` if [`Self::suspects_buffer`] detected
    /// a buffering proxy on an earlier connection.
    pub fn new(
        now: Instant,
        ping_period: Duration,
        silence_max: Duration,
        is_behind_buffer: bool,
    ) -> Self {
        let start = Mark { at: now, written: 0 };
        Self {
            ping_period,
            silence_max,
            is_behind_buffer,
            unanswered: VecDeque::new(),
            pinged: start,
            since_ping: 0,
            pings: 0,
            answered: None,
            moved_at: now,
            last: Traffic::default(),
            written: [start; 2],
            was_waiting: false,
        }
    }

    /// Counts the bytes of a written packet. Returns whether a ping should follow it.
    pub fn wrote(&mut self, bytes: usize) -> bool {
        self.since_ping += bytes as u64;
        self.since_ping >= PING_AFTER_BYTES
    }

    pub fn pinged(&mut self, now: Instant, written: u64) {
        if self.unanswered.len() == PINGS_MAX {
            self.unanswered.pop_front();
        }
        (self.pinged, self.since_ping) = (Mark { at: now, written }, 0);
        self.pings += 1;
        self.unanswered.push_back(self.pinged);
    }

    /// Records a PINGRESP.
    pub fn answered(&mut self) {
        self.answered = self.unanswered.pop_front().or(self.answered);
    }

    /// When the last ping was sent, or else when the connection was opened.
    pub fn pinged_at(&self) -> Instant {
        self.pinged.at
    }

    /// When the oldest unanswered ping was sent.
    pub fn unanswered_since(&self) -> Option<Instant> {
        self.unanswered.front().map(|ping| ping.at)
    }

    /// The number of pings answered so far, and the number sent.
    pub fn pings(&self) -> (u64, u64) {
        (self.pings - self.unanswered.len() as u64, self.pings)
    }

    /// Checks the connection for progress. Call it at least once a second.
    pub fn check(&mut self, now: Instant, traffic: Traffic) -> Verdict {
        let before = std::mem::replace(&mut self.last, traffic);
        if now >= self.written[1].at + WAITED.1 {
            self.written = [self.written[1], Mark { at: now, written: traffic.written }];
        }
        let is_waiting = traffic.acknowledged + WAITED.0 <= self.written[0].written;
        let has_waited = std::mem::replace(&mut self.was_waiting, is_waiting) || is_waiting;
        let has_sent = (has_waited && traffic.acknowledged > before.acknowledged)
            || (self.is_behind_buffer && self.drained_at().is_some_and(|at| now < at));
        let has_received = traffic.received > before.received;
        if has_sent || has_received {
            self.moved_at = now;
        }
        let is_late = self.unanswered.front().is_some_and(|ping| now >= ping.at + WAITED.1);
        let read_until = self.answered.and_then(|ping| ping.at.checked_sub(WRITE_DELAY));
        Verdict {
            is_dead: now >= self.moved_at + self.silence_max,
            wants_ping: now >= self.pinged.at + self.ping_period,
            progress: (has_sent || has_received).then_some(Progress { read_until }),
            is_queueing: has_sent || (has_received && is_late),
        }
    }

    /// Whether TCP has acknowledged a large write that the remote has not confirmed reading.
    /// Satellite lines often have a proxy that acknowledges at once, which hides all real progress.
    pub fn suspects_buffer(&self, now: Instant) -> bool {
        let is_late = self.unanswered.front().is_some_and(|ping| now >= ping.at + BUFFERED_AFTER);
        is_late && self.drained_at().is_some()
    }

    /// The time by which a large write would reach the remote at the slowest assumed rate, if a
    /// buffering proxy, and not the remote, sent its TCP acknowledgements.
    fn drained_at(&self) -> Option<Instant> {
        let bytes = |ping: &Mark| ping.written - self.answered.map_or(0, |read| read.written);
        let ping = self.unanswered.iter().find(|ping| bytes(ping) >= PING_AFTER_BYTES)?;
        let is_delivered = ping.written <= self.last.acknowledged;
        is_delivered.then(|| ping.at + Duration::from_secs(bytes(ping) / SLOWEST_BYTES_PER_S))
    }
}

/// The keep-alive that a link's connections request.
///
/// Some brokers, such as EMQX, count only whole packets as a sign of life. They close the connection
/// in the middle of a packet that takes longer than the keep-alive, and would do so on every repeat.
/// A longer keep-alive only changes when the remote gives up; our pings and timeouts stay the same.
#[derive(Debug, Default)]
pub struct KeepAlive {
    /// The longer keep-alive in seconds, and until when it is requested.
    lengthened: Option<(u16, Instant)>,
}

impl KeepAlive {
    /// The keep-alive for a new connection, in seconds.
    pub fn seconds(&self, now: Instant, configured_s: u16) -> u16 {
        let lengthened = self.lengthened.filter(|(_, until)| now < *until);
        lengthened.map_or(configured_s, |(seconds, _)| seconds.max(configured_s))
    }

    /// Lengthens the keep-alive if a connection has ended while the remote had long been reading a
    /// large write.
    pub fn connection_ended(&mut self, now: Instant, configured_s: u16, ended: &Liveness) {
        let Some(ping) = ended.unanswered.front() else { return };
        let seconds = u64::from(self.seconds(now, configured_s));
        let bytes = ping.written - ended.answered.map_or(0, |read| read.written);
        let is_line_dead = now >= ended.moved_at + ended.silence_max && !ended.suspects_buffer(now);
        if bytes >= WAITED.0 && now >= ping.at + Duration::from_secs(seconds) / 2 && !is_line_dead {
            let needed = (bytes / SLOWEST_BYTES_PER_S).max(2 * seconds);
            let needed = u16::try_from(needed).unwrap_or(u16::MAX);
            self.lengthened = Some((needed, now + LENGTHENED_FOR));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Checks once a second for ten minutes while `step` changes the traffic. Returns the second at
    /// which the connection counts as dead, if any, and whether a buffering proxy is suspected.
    fn dead_after(is_behind_buffer: bool, step: impl Fn(u32, &mut Traffic)) -> (Option<u32>, bool) {
        let (start, mut traffic) = (Instant::now(), Traffic::default());
        let mut liveness = Liveness::new(start, 15 * SECOND, 45 * SECOND, is_behind_buffer);
        for second in 0..600 {
            let now = start + second * SECOND;
            let before = traffic.written;
            step(second, &mut traffic);
            let verdict = liveness.check(now, traffic);
            if verdict.is_dead {
                return (Some(second), liveness.suspects_buffer(now));
            }
            if verdict.wants_ping || liveness.wrote((traffic.written - before) as usize) {
                traffic.written += 2;
                liveness.pinged(now, traffic.written);
            }
        }
        (None, false)
    }

    #[test]
    fn slow_upload_keeps_the_connection_alive() {
        let slow = |second, traffic: &mut Traffic| match second {
            0 => traffic.written = 2_000_000,
            _ => traffic.acknowledged += 2_500,
        };
        assert_eq!(dead_after(false, slow).0, None);
    }

    #[test]
    fn keep_alive_is_lengthened_only_if_a_moving_write_has_outlasted_it() {
        let start = Instant::now();
        let ended_after = |seconds: u32, written: u64, bytes_per_s: u64| {
            let mut liveness = Liveness::new(start, 15 * SECOND, 45 * SECOND, false);
            liveness.pinged(start, written);
            for second in 0..=seconds {
                let acknowledged = written.min(u64::from(second) * bytes_per_s);
                let traffic = Traffic { written, acknowledged, received: 0 };
                liveness.check(start + second * SECOND, traffic);
            }
            let (mut keep_alive, now) = (KeepAlive::default(), start + seconds * SECOND);
            keep_alive.connection_ended(now, 30, &liveness);
            assert_eq!(keep_alive.seconds(now + LENGTHENED_FOR, 30), 30);
            keep_alive.seconds(now, 30)
        };
        assert_eq!(ended_after(45, 1_000_000, 10_000), 500);
        assert_eq!(ended_after(45, 50_000, 500), 60, "a line slower than assumed");
        assert_eq!(ended_after(5, 1_000_000, 10_000), 30, "an early reset");
        assert_eq!(ended_after(45, 1_000_000, 0), 30, "a dead line");
        assert_eq!(ended_after(40, 2, 10_000), 30, "only a ping was unanswered");
    }

    #[test]
    fn slow_download_keeps_the_connection_alive() {
        assert_eq!(dead_after(false, |_, traffic| traffic.received += 100).0, None);
    }

    #[test]
    fn connection_without_progress_is_dead_after_the_timeout() {
        let stops = |second, traffic: &mut Traffic| match second {
            0 => traffic.written = 2_000_000,
            1..=100 => traffic.acknowledged += 2_500,
            _ => {}
        };
        assert_eq!(dead_after(false, stops), (Some(145), false));
    }

    #[test]
    fn a_frozen_remote_is_dead_although_its_kernel_acknowledges() {
        let frozen = |_, traffic: &mut Traffic| {
            traffic.acknowledged = traffic.written;
            traffic.written += 200;
        };
        assert_eq!(dead_after(false, frozen), (Some(45), false));
    }

    #[test]
    fn suspected_buffering_proxy_extends_the_next_connections_timeout() {
        let buffered = |second, traffic: &mut Traffic| {
            traffic.written += if second == 0 { 800_000 } else { 0 };
            traffic.acknowledged = traffic.written;
        };
        assert_eq!(dead_after(false, buffered), (Some(45), true));
        assert_eq!(dead_after(true, buffered).0, Some(399 + 45));
    }

    #[test]
    fn traffic_extends_the_timeout_only_of_requests_the_remote_may_not_have_read() {
        let start = Instant::now();
        let mut liveness = Liveness::new(start, 15 * SECOND, 45 * SECOND, false);
        liveness.pinged(start + 15 * SECOND, 2);
        liveness.answered();
        let traffic = Traffic { written: 2, acknowledged: 2, received: 2 };
        let progress = liveness.check(start + 16 * SECOND, traffic).progress.unwrap();
        assert!(!progress.delays(start + 10 * SECOND));
        assert!(progress.delays(start + 15 * SECOND));
    }
}
