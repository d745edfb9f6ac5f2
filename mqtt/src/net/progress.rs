//! Distinguishes a slow client from a stuck one by sampling its connection's byte counters. Pure.
//!
//! Complete packets are the usual sign of life and need no sampling. Samples are taken about once a
//! second, and only of connections that are close to a timeout or have a backlog (L5, L9).

use std::time::Duration;

/// TCP acknowledgements count as progress only if at least this many bytes have been unacknowledged
/// since the last sample. The kernel of a frozen client still acknowledges small writes at once.
const BACKLOG_BYTES_MIN: u64 = 1_024;
/// Minimum input between two samples that counts as an upload. Less may be a WebSocket ping, which
/// does not reset the MQTT keep-alive.
const UPLOAD_BYTES_MIN: u64 = 256;
/// Minimum and maximum of how long before a keep-alive timeout the sampling of byte counters
/// starts. Within these bounds, it is a quarter of the timeout.
const LEAD: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(30));
/// How long a connection with a full output buffer may make no progress (L9).
const STALL_MAX: Duration = Duration::from_secs(30);
/// Lower bound of the stall timeout, so that a few samples fit into it.
const STALL_MIN: Duration = Duration::from_secs(5);
/// The stall timeouts while unsent output exceeds its share of the node's memory: before a client has
/// been seen reading, and afterwards.
const STALL_MAX_WHILE_FULL: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];

/// Byte counters of one connection since it was opened, measured below TLS and WebSocket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Traffic {
    pub(crate) written: u64,
    pub(crate) acknowledged: u64,
    /// Bytes received by the kernel, whether or not the broker has read them.
    pub(crate) received: u64,
    /// How often the node that relays the connection has reported progress.
    pub(crate) reports: u64,
}

/// The progress of a client between two samples.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    /// The client has read part of its output backlog.
    pub(crate) is_reading: bool,
    /// The client has sent part of a large packet, or any data while the broker is not reading.
    pub(crate) is_sending: bool,
}

/// Detects a client's progress by comparing its connection's byte counters with the last sample.
#[derive(Debug)]
pub(crate) struct Sampler {
    last: Traffic,
    has_backlog: bool,
    /// Whether the last sample showed the client reading or sending data.
    is_moving: bool,
    /// At least one sample has shown that the client reads its output.
    has_read: bool,
}

impl Sampler {
    /// Starts sampling from the byte counters `first`. `is_stalled` means that the output buffer is
    /// full, so the client's input is not read either.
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

    /// How long a client with a full output buffer may read nothing before it is disconnected.
    /// Until it has been seen reading, this follows its keep-alive timeout. Afterwards it is the
    /// maximum, because a slow application frees its receive buffer in large, rare steps.
    pub(crate) fn stall_max(&self, silence_max: Duration) -> Duration {
        if self.has_read { STALL_MAX } else { silence_max.clamp(STALL_MIN, STALL_MAX) }
    }

    /// Like [`Self::stall_max`], while the node needs the memory of its sockets.
    pub(crate) fn stall_max_while_full(&self) -> Duration {
        STALL_MAX_WHILE_FULL[usize::from(self.has_read)]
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

    /// Takes ten samples, and applies `step` to the counters before each.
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
    fn client_counts_as_reading_while_the_kernel_send_queue_shrinks() {
        assert_eq!(samples(800_000, false, |it| it.acknowledged += 2_500), [READING; 10]);
        assert_eq!(samples(800_000, false, |_| {}), [NONE; 10]);
    }

    #[test]
    fn immediate_tcp_acks_show_a_reading_client_only_if_the_output_buffer_is_full() {
        let prompt = |it: &mut Traffic| {
            it.acknowledged = it.written;
            it.written += 5_000;
        };
        assert_eq!(samples(0, false, prompt), [NONE; 10]);
        assert_eq!(samples(5_000, true, prompt), [READING; 10]);
    }

    #[test]
    fn few_received_bytes_show_a_live_client_only_while_the_broker_has_paused_reading() {
        assert_eq!(samples(0, false, |it| it.received += 6), [NONE; 10]);
        assert_eq!(samples(0, true, |it| it.received += 2), [SENDING; 10]);
        assert_eq!(samples(0, false, |it| it.received += 1_400), [SENDING; 10]);
    }

    #[test]
    fn relayed_client_counts_as_reading_when_the_relaying_node_reports_progress() {
        assert_eq!(samples(0, false, |it| it.reports += 1), [READING; 10]);
    }

    #[test]
    fn full_output_buffer_timeout_rises_to_30_s_once_the_client_was_seen_reading() {
        let mut sampler = Sampler::new(Traffic::default(), true);
        let limits =
            |sampler: &Sampler| [2, 8, 90].map(|s| sampler.stall_max(s * SECOND).as_secs());
        assert_eq!(limits(&sampler), [5, 8, 30]);
        sampler.sample(Traffic { acknowledged: 1, ..Traffic::default() }, true);
        assert_eq!(limits(&sampler), [30; 3]);
    }

    #[test]
    fn byte_counters_are_sampled_only_close_to_the_keep_alive_timeout() {
        assert!(!is_nearly_silent(65 * SECOND, 90 * SECOND));
        assert!(is_nearly_silent(68 * SECOND, 90 * SECOND));
        assert!(!is_nearly_silent(86_000 * SECOND, 86_400 * SECOND));
    }
}
