//! Measures how often load balancers poll `/readyz`, to derive how long a drain must wait for them
//! to notice it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The range of intervals between `/readyz` requests that count as a load balancer's health checks.
/// Faster polling is assumed to come from a script that waits for the node.
const PERIODS: (Duration, Duration) = (Duration::from_millis(900), Duration::from_secs(35));
/// Number of check intervals that a drain waits. Load balancers usually need three failures in a
/// row; one more interval covers their timeouts.
const PERIODS_WAITED: u32 = 4;
/// Minimum and maximum time that a drain waits for load balancers to notice it. The minimum
/// suffices for HAProxy's default checks, even if two load balancers share one source address and
/// so halve the measured interval.
const WAITS: (Duration, Duration) = (Duration::from_secs(8), Duration::from_secs(40));
const ADDRESSES_MAX: usize = 256;

/// For each caller's address, the time of its last health check and its check interval.
#[derive(Debug, Default)]
pub struct HealthChecks(Mutex<HashMap<IpAddr, (Instant, Option<Duration>)>>);

impl HealthChecks {
    pub(crate) fn note(&self, now: Instant, from: IpAddr) {
        let mut all = self.0.lock();
        all.retain(|_, (at, _)| now - *at <= PERIODS.1);
        let (at, period) = all.get(&from).copied().unwrap_or((now, None));
        if all.len() < ADDRESSES_MAX || all.contains_key(&from) {
            all.insert(from, (now, Some(now - at).filter(|pause| *pause >= PERIODS.0).or(period)));
        }
    }

    /// How long a drain should wait for load balancers. Zero if there are no regular checks.
    pub(crate) fn wait(&self, now: Instant) -> Duration {
        let all = self.0.lock();
        let periods =
            all.values().filter(|(at, _)| now - *at <= PERIODS.1).filter_map(|(_, period)| *period);
        periods
            .max()
            .map_or(Duration::ZERO, |period| (period * PERIODS_WAITED).clamp(WAITS.0, WAITS.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait_s(checks_ms: &[u64], at_ms: u64) -> u64 {
        let (checks, start) = (HealthChecks::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        checks_ms.iter().for_each(|ms| checks.note(at(*ms), [10, 0, 0, 1].into()));
        checks.wait(at(at_ms)).as_secs()
    }

    #[test]
    fn drain_waits_for_load_balancers_only_if_health_checks_arrive_regularly() {
        assert_eq!(wait_s(&[0, 2_000, 2_100], 3_000), 8);
        assert_eq!(wait_s(&[0, 5_000], 9_000), 20);
        assert_eq!(wait_s(&[0, 30_000], 31_000), 40);
        assert_eq!(wait_s(&[0, 100, 200], 1_000), 0);
        assert_eq!(wait_s(&[0, 2_000], 60_000), 0);
    }
}
