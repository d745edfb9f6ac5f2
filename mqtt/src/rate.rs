//! Rate limits as token buckets. Pure.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use spanmq_clock::Instant;

/// A rate of `count` tokens per `period`. After a pause, all `count` tokens may be used at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    /// Tokens per period; must be above zero.
    pub count: u64,
    /// Length of the period; must be above zero.
    pub period: Duration,
}

/// A rate limit with an optional burst allowance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimit {
    /// The sustained rate; `None` means no limit.
    pub rate: Option<Rate>,
    /// An extra token bucket, used when the bucket of `rate` is empty.
    pub burst: Option<Rate>,
}

/// The rate limits of one listener.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rates {
    /// Limit on the listener's new connections.
    pub connections: RateLimit,
    /// Limit on the PUBLISH packets of each connection.
    pub messages: RateLimit,
    /// Limit on the PUBLISH bytes of each connection.
    pub bytes: RateLimit,
    /// Whether cluster links and sites are limited too.
    pub limit_links: bool,
}

impl Rates {
    /// Returns `None` if neither messages nor bytes are limited.
    pub(crate) fn of_publishes(self) -> Option<PublishRates> {
        let Self { messages, bytes, limit_links, .. } = self;
        messages.rate.or(bytes.rate).map(|_| PublishRates { messages, bytes, limit_links })
    }
}

/// The part of [`Rates`] that applies to each connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PublishRates {
    messages: RateLimit,
    bytes: RateLimit,
    pub(crate) limit_links: bool,
}

#[derive(Debug)]
struct Bucket {
    rate: Rate,
    full_at: Instant,
}

impl Bucket {
    /// The time at which the bucket has a token again; `None` if it has one now.
    fn ready_at(&self, now: Instant) -> Option<Instant> {
        let refill = self.full_at.saturating_duration_since(now) + self.time_for(1);
        refill.checked_sub(self.rate.period).filter(|wait| !wait.is_zero()).map(|wait| now + wait)
    }

    fn time_for(&self, tokens: u64) -> Duration {
        let nanos = self.rate.period.as_nanos() * u128::from(tokens) / u128::from(self.rate.count);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// The token buckets for one [`RateLimit`]. A bucket may go negative, so that a packet larger than
/// the bucket can pass.
#[derive(Debug)]
pub(crate) struct Limiter(Vec<Bucket>);

impl Limiter {
    pub(crate) fn new(limit: RateLimit, now: Instant) -> Self {
        let rates = limit.rate.into_iter().chain(limit.rate.and(limit.burst));
        Self(rates.map(|rate| Bucket { rate, full_at: now }).collect())
    }

    /// The time at which any bucket has a token again; `None` if one has a token now.
    pub(crate) fn ready_at(&self, now: Instant) -> Option<Instant> {
        self.0.iter().map(|bucket| bucket.ready_at(now)).min().flatten()
    }

    pub(crate) fn spend(&mut self, now: Instant, tokens: u64) {
        if let Some(bucket) = self.0.iter_mut().min_by_key(|bucket| bucket.ready_at(now)) {
            bucket.full_at = bucket.full_at.max(now) + bucket.time_for(tokens);
        }
    }
}

/// The limits on the publishes of one connection.
#[derive(Debug)]
pub(crate) struct PublishLimiter {
    pub(crate) rates: PublishRates,
    messages: Limiter,
    bytes: Limiter,
    /// Bytes that may pass regardless of the rates; `None` if none were ever exempted.
    exempt_bytes: Option<u64>,
}

impl PublishLimiter {
    pub(crate) fn new(rates: PublishRates, now: Instant) -> Box<Self> {
        let [messages, bytes] = [rates.messages, rates.bytes].map(|it| Limiter::new(it, now));
        Box::new(Self { rates, messages, bytes, exempt_bytes: None })
    }

    /// Lets `bytes` pass regardless of the rates. Only the first call has an effect.
    pub(crate) fn exempt(&mut self, bytes: u64) {
        self.exempt_bytes.get_or_insert(bytes);
    }

    pub(crate) fn ready_at(&self, now: Instant) -> Option<Instant> {
        let ready_at = self.messages.ready_at(now).max(self.bytes.ready_at(now));
        ready_at.filter(|_| self.exempt_bytes.is_none_or(|left| left == 0))
    }

    pub(crate) fn spend(&mut self, now: Instant, bytes: u64) {
        if let Some(left) = &mut self.exempt_bytes {
            *left = left.saturating_sub(bytes);
        }
        self.messages.spend(now, 1);
        self.bytes.spend(now, bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn per(count: u64, seconds: u64) -> Option<Rate> {
        Some(Rate { count, period: Duration::from_secs(seconds) })
    }

    /// Counts, second by second, the packets of `size` that pass when a client sends as fast as
    /// allowed.
    fn passed<const SECONDS: usize>(limit: RateLimit, size: u64) -> [u64; SECONDS] {
        let start = Instant::now();
        let (mut limiter, mut now, mut counts) = (Limiter::new(limit, start), start, [0; SECONDS]);
        while let Some(count) = counts.get_mut((now - start).as_secs() as usize) {
            *count += 1;
            limiter.spend(now, size);
            now = limiter.ready_at(now).unwrap_or(now);
        }
        counts
    }

    #[test]
    fn full_bucket_allows_a_burst_then_enforces_the_rate() {
        assert_eq!(passed(RateLimit { rate: per(100, 1), burst: None }, 1), [199, 100, 100]);
        assert_eq!(passed(RateLimit { rate: per(500, 10), burst: None }, 1), [549, 50, 50]);
        assert_eq!(passed(RateLimit { rate: per(1, 2), burst: None }, 1), [1, 0, 1]);
    }

    #[test]
    fn burst_bucket_adds_tokens_and_refills_at_its_own_rate() {
        assert_eq!(
            passed(RateLimit { rate: per(10, 1), burst: per(1_000, 3_600) }, 1),
            [1_019, 10, 10]
        );
    }

    #[test]
    fn packet_larger_than_the_bucket_passes_and_delays_the_next() {
        assert_eq!(
            passed(RateLimit { rate: per(1_000, 1), burst: None }, 3_000),
            [1, 0, 1, 0, 0, 1]
        );
    }

    #[test]
    fn burst_setting_without_a_sustained_rate_imposes_no_limit() {
        let limit = RateLimit { rate: None, burst: per(1, 60) };
        assert!(Rates { messages: limit, ..Rates::default() }.of_publishes().is_none());
    }
}
