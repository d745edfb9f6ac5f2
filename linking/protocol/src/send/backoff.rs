//! The pause before the next attempt after failures.

use std::time::{Duration, Instant};

use crate::reason::ReasonWord;
use crate::retry::jittered;

/// The first pause, and the longest that doubling reaches.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// The longest pause after failures that need an operator. With it, a refused link costs well under
/// 1 MB a day even if each attempt needs a TLS handshake.
const LASTING_PAUSE_MAX: Duration = Duration::from_secs(1_800);
/// Upper limit for a pause that the remote asks for.
const ASKED_PAUSE_MAX: Duration = Duration::from_secs(600);

/// What decides the pause after a failure.
#[derive(Debug, Clone, Copy)]
pub(super) struct Failure {
    /// Whether the failure will last until somebody changes a setting.
    pub(super) is_lasting: bool,
    /// Whether the remote has refused one message for good.
    pub(super) is_refusal: bool,
    pub(super) asked: Option<Duration>,
}

impl Failure {
    pub(super) fn of(word: ReasonWord, asked: Option<Duration>) -> Self {
        Self { is_lasting: is_lasting(word), is_refusal: false, asked }
    }

    pub(super) fn asked_pause(self) -> Duration {
        self.asked.unwrap_or_default().min(ASKED_PAUSE_MAX)
    }
}

/// A series of failures.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    pub(super) since: Instant,
    pub(super) failures: u32,
}

impl Backoff {
    pub fn new(now: Instant) -> Self {
        Self { since: now, failures: 0 }
    }

    /// Records a failure with this reason, and returns the time of the next attempt.
    pub fn next_attempt(&mut self, now: Instant, word: ReasonWord, random: u64) -> Instant {
        self.failed(now, Failure::of(word, None), random)
    }

    pub(super) fn failed(&mut self, now: Instant, failure: Failure, random: u64) -> Instant {
        self.failures = self.failures.saturating_add(1);
        now + self.pause(now, failure, PAUSES.1, random)
    }

    /// Doubles with each failure up to `most`. A lasting failure adds a quarter of its duration at
    /// most to the time until a repair is noticed.
    pub(super) fn pause(
        self,
        now: Instant,
        failure: Failure,
        most: Duration,
        random: u64,
    ) -> Duration {
        let mut pause = most.min(PAUSES.0 * (1 << self.failures.saturating_sub(1).min(16)));
        if failure.is_lasting {
            pause = pause.max(LASTING_PAUSE_MAX.min(now.saturating_duration_since(self.since) / 4));
        }
        jittered(pause, random).max(failure.asked_pause())
    }
}

/// Whether a failure usually lasts until somebody changes a setting, and each attempt costs traffic.
fn is_lasting(word: ReasonWord) -> bool {
    use ReasonWord as W;
    matches!(
        word,
        W::AclDenied
            | W::PublishUnacknowledged
            | W::HttpDenied
            | W::HttpWrongTarget
            | W::HttpRedirected
            | W::NotHttp
            | W::NotTls
            | W::TlsUntrusted
            | W::TlsNameMismatch
            | W::TlsVersion1
            | W::TlsNoNames
            | W::TlsExpired
            | W::TlsClientCertificate
            | W::SaslRefused
            | W::KafkaTopicMissing
            | W::KafkaTopicDenied
    )
}
