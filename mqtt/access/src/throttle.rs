//! Throttles password guessing (A2). Pure: time comes in as an argument.
//!
//! Failures are counted per (name, address) and per address. After a few free attempts, each
//! failure doubles the delay, up to a minute. The table is bounded and evicts its oldest entry.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

/// Number of failed logins for one username from one address after which attempts are delayed.
const FREE: u32 = 5;
/// Number of failed logins from one address, under any username, after which attempts are delayed.
/// Higher than the limit per username, because users may share an address.
const FREE_PER_ADDRESS: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A failure count is forgotten after this long without a new failure.
const FORGET_AFTER: Duration = Duration::from_secs(600);
const ENTRIES_MAX: usize = 4_096;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    name: Option<String>,
    address: IpAddr,
}

#[derive(Debug, Clone)]
struct Failures {
    count: u32,
    last: Instant,
}

/// Counts of recent login failures, by name and address.
#[derive(Debug, Clone, Default)]
pub struct Throttle {
    failures: HashMap<Key, Failures>,
}

impl Throttle {
    /// # Errors
    /// The time that the caller must wait before the next attempt.
    pub fn check(&self, now: Instant, name: &str, from: IpAddr) -> Result<(), Duration> {
        if self.failures.is_empty() {
            return Ok(());
        }
        let waits = keys(name, from).into_iter().filter_map(|(key, free)| {
            let failures = self.failures.get(&key)?;
            let pause = pause(failures.count, free);
            pause.checked_sub(now.saturating_duration_since(failures.last))
        });
        waits.filter(|wait| !wait.is_zero()).max().map_or(Ok(()), Err)
    }

    pub fn failed(&mut self, now: Instant, name: &str, from: IpAddr) {
        self.failures.retain(|_, f| now.saturating_duration_since(f.last) < FORGET_AFTER);
        for (key, _) in keys(name, from) {
            if self.failures.len() >= ENTRIES_MAX && !self.failures.contains_key(&key) {
                let oldest = self.failures.iter().min_by_key(|(_, f)| f.last);
                if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                    self.failures.remove(&oldest);
                }
            }
            let entry = self.failures.entry(key).or_insert(Failures { count: 0, last: now });
            entry.count = entry.count.saturating_add(1);
            entry.last = now;
        }
    }

    pub fn succeeded(&mut self, name: &str, from: IpAddr) {
        for (key, _) in keys(name, from) {
            self.failures.remove(&key);
        }
    }
}

fn keys(name: &str, address: IpAddr) -> [(Key, u32); 2] {
    // Truncate the name, because it is untrusted input.
    let name: String = name.chars().take(64).collect();
    let address = network(address);
    [(Key { name: Some(name), address }, FREE), (Key { name: None, address }, FREE_PER_ADDRESS)]
}

/// Reduces an IPv6 address to its /64 prefix, because one host usually controls the whole prefix.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
        v4 => v4,
    }
}

fn pause(count: u32, free: u32) -> Duration {
    match count.checked_sub(free) {
        None => Duration::ZERO,
        Some(above) => Duration::from_secs(1 << above.min(6)).min(PAUSE_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn there(n: u8) -> IpAddr {
        [10, 0, 0, n].into()
    }

    #[test]
    fn delay_doubles_per_failure_and_success_resets_it_a2() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for _ in 0..FREE - 1 {
            throttle.failed(now, "ann", HERE);
        }
        assert_eq!(throttle.check(now, "ann", HERE), Ok(()));
        for pause in [1, 2, 4, 8, 16, 32, 60, 60] {
            throttle.failed(now, "ann", HERE);
            assert_eq!(throttle.check(now, "ann", HERE), Err(Duration::from_secs(pause)));
        }
        assert_eq!(throttle.check(now, "bob", HERE), Ok(()));
        assert_eq!(
            throttle.check(now, "ann", there(1)),
            Ok(()),
            "other addresses are not affected"
        );
        assert_eq!(throttle.check(now + PAUSE_MAX, "ann", HERE), Ok(()));
        throttle.succeeded("ann", HERE);
        assert_eq!(throttle.check(now, "ann", HERE), Ok(()));
    }

    #[test]
    fn address_that_tries_many_names_is_throttled_a2() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for n in 0..FREE_PER_ADDRESS {
            throttle.failed(now, &format!("u{n}"), HERE);
        }
        assert_eq!(throttle.check(now, "new", HERE), Err(Duration::from_secs(1)));
    }

    #[test]
    fn ipv6_addresses_in_one_64_prefix_share_a_counter() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for n in 0..FREE {
            throttle.failed(now, "ann", format!("2001:db8::{n}").parse().unwrap());
        }
        assert!(throttle.check(now, "ann", "2001:db8::ffff".parse().unwrap()).is_err());
        assert!(throttle.check(now, "ann", "2001:db8:0:1::1".parse().unwrap()).is_ok());
    }

    #[test]
    fn table_of_failed_logins_is_bounded_and_entries_expire() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for n in 0..3_000 {
            throttle.failed(now, &format!("u{n}"), [10, 1, (n / 256) as u8, n as u8].into());
        }
        assert_eq!(throttle.failures.len(), ENTRIES_MAX);
        throttle.failed(now + FORGET_AFTER, "x", HERE);
        assert_eq!(throttle.failures.len(), 2);
    }
}
