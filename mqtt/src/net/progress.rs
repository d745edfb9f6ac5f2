//! Whether a client is slow or stuck, from samples of its connection's byte counters. Pure.
//!
//! Complete packets are the usual sign of life, and cost nothing to notice. Samples are taken about once a
//! second, and only of connections that are close to a timeout or have a backlog (L5, L9).

use std::time::Duration;

/// Acknowledgements count only while so many bytes have waited since the last sample: the kernel of a frozen
/// client still acknowledges small writes at once.
const BACKLOG_BYTES_MIN: u64 = 1_024;
/// Less input between two samples is no upload. It may be a WebSocket ping, which MQTT does not count.
const UPLOAD_BYTES_MIN: u64 = 256;
/// Sampling starts a quarter of the allowed silence before its end, within these bounds.
const LEAD: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(30));
/// How long a full output may make no progress (L9).
const STALL_MAX: Duration = Duration::from_secs(30);
/// A stall is given at least the time for a few samples.
const STALL_MIN: Duration = Duration::from_secs(5);

/// Counters of one connection since it was opened, below TLS and WebSocket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Traffic {
    pub(crate) written: u64,
    pub(crate) acknowledged: u64,
    /// Whether or not the bytes have been read.
    pub(crate) received: u64,
    /// How often the node that relays the connection has reported progress.
    pub(crate) reports: u64,
}

/// What has happened between two samples.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    /// The client has taken part of a backlog.
    pub(crate) is_reading: bool,
    /// It has sent part of a large packet, or anything while its input is not read.
    pub(crate) is_sending: bool,
}

/// The last sample of one connection.
#[derive(Debug)]
pub(crate) struct Sampler {
    last: Traffic,
    has_backlog: bool,
    /// The last sample showed progress.
    is_moving: bool,
    /// Any sample showed that the client reads.
    has_read: bool,
}

impl Sampler {
    /// `is_stalled`: the output buffer is full, so the client's input is not read either.
    pub(crate) fn new(first: Traffic, is_stalled: bool) -> Self {
        Self { last: first, has_backlog: is_stalled, is_moving: false, has_read: false }
    }

    pub(crate) fn sample(&mut self, traffic: Traffic, is_stalled: bool) -> Progress {
        let before = std::mem::replace(&mut self.last, traffic);
        let is_waiting = traffic.acknowledged + BACKLOG_BYTES_MIN <= before.written;
        let had_backlog = std::mem::replace(&mut self.has_backlog, is_waiting || is_stalled);
        let has_taken = (had_backlog || is_waiting) && traffic.acknowledged > before.acknowledged;
        let is_reading = has_taken || traffic.reports > before.reports;
        let input_min = if is_stalled { 1 } else { UPLOAD_BYTES_MIN };
        let is_sending = traffic.received >= before.received + input_min;
        self.is_moving = is_reading || is_sending;
        self.has_read |= is_reading;
        Progress { is_reading, is_sending }
    }

    /// Whether a transfer is under way, so that the next sample is due in a second.
    pub(crate) fn is_busy(&self) -> bool {
        let is_unacknowledged = self.last.acknowledged + BACKLOG_BYTES_MIN <= self.last.written;
        self.has_backlog || self.is_moving || is_unacknowledged
    }

    /// How long a full output may make no progress. Pings earn a client no more time than its keep-alive
    /// allows until it has shown that it reads; a slow application then frees its buffer in large steps.
    pub(crate) fn stall_max(&self, silence_max: Duration) -> Duration {
        if self.has_read { STALL_MAX } else { silence_max.clamp(STALL_MIN, STALL_MAX) }
    }
}

/// Whether a connection is so close to its keep-alive timeout that it is sampled.
pub(crate) fn is_nearly_silent(silence: Duration, silence_max: Duration) -> bool {
    silence + (silence_max / 4).clamp(LEAD.0, LEAD.1) >= silence_max
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Ten samples, with `step` before each.
    fn samples(written: u64, is_stalled: bool, step: impl Fn(&mut Traffic)) -> Vec<Progress> {
        let mut traffic = Traffic { written, ..Traffic::default() };
        let mut sampler = Sampler::new(traffic, is_stalled);
        let next = |_| {
            step(&mut traffic);
            sampler.sample(traffic, is_stalled)
        };
        (0..10).map(next).collect()
    }

    const READING: Progress = Progress { is_reading: true, is_sending: false };
    const SENDING: Progress = Progress { is_reading: false, is_sending: true };
    const NONE: Progress = Progress { is_reading: false, is_sending: false };

    #[test]
    fn a_backlog_in_the_kernel_that_shrinks_is_progress() {
        assert_eq!(samples(800_000, false, |it| it.acknowledged += 2_500), [READING; 10]);
        assert_eq!(samples(800_000, false, |_| {}), [NONE; 10]);
    }

    #[test]
    fn prompt_acknowledgements_are_progress_only_behind_a_full_output() {
        let prompt = |it: &mut Traffic| {
            it.acknowledged = it.written;
            it.written += 5_000;
        };
        assert_eq!(samples(0, false, prompt), [NONE; 10]);
        assert_eq!(samples(5_000, true, prompt), [READING; 10]);
    }

    #[test]
    fn small_input_counts_only_while_it_is_not_read() {
        assert_eq!(samples(0, false, |it| it.received += 6), [NONE; 10]);
        assert_eq!(samples(0, true, |it| it.received += 2), [SENDING; 10]);
        assert_eq!(samples(0, false, |it| it.received += 1_400), [SENDING; 10]);
    }

    #[test]
    fn a_report_of_the_relaying_node_is_progress() {
        assert_eq!(samples(0, false, |it| it.reports += 1), [READING; 10]);
    }

    #[test]
    fn a_stall_may_outlast_the_keep_alive_once_the_client_has_read() {
        let mut sampler = Sampler::new(Traffic::default(), true);
        let limits =
            |sampler: &Sampler| [2, 8, 90].map(|s| sampler.stall_max(s * SECOND).as_secs());
        assert_eq!(limits(&sampler), [5, 8, 30]);
        sampler.sample(Traffic { acknowledged: 1, ..Traffic::default() }, true);
        assert_eq!(limits(&sampler), [30; 3]);
    }

    #[test]
    fn a_client_that_pings_in_time_is_never_sampled() {
        assert!(!is_nearly_silent(65 * SECOND, 90 * SECOND));
        assert!(is_nearly_silent(68 * SECOND, 90 * SECOND));
        assert!(!is_nearly_silent(86_000 * SECOND, 86_400 * SECOND));
    }
}
