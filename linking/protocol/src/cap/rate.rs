//! Computes and enforces one node's share of a link's rate limit.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// Burst size of the token bucket, in seconds' worth of the rate.
const BURST_S: f64 = 0.25;
/// Sending waits until the token bucket holds more than this many seconds' worth of the rate, to
/// avoid tiny packets.
const PORTION_S: f64 = 0.05;
/// After the token bucket last denied a write, the link counts as rate-limited for this long.
const LIMITING_FOR: Duration = Duration::from_secs(1);

/// A token bucket driven by a counter of written bytes. A large message can make the credit
/// negative.
#[derive(Debug, Default)]
pub struct Throttle {
    rate: Option<u64>,
    credit: f64,
    last: Option<(Instant, u64)>,
    refused_at: Option<Instant>,
}

impl Throttle {
    /// Sets the rate in bytes per second; `None` removes the limit.
    pub fn set(&mut self, rate: Option<u64>) {
        if self.rate.is_none() {
            *self = Self::default();
        }
        self.rate = rate;
    }

    pub fn rate(&self) -> Option<u64> {
        self.rate
    }

    /// Returns how many bytes may be written now. `written` is the total written so far.
    pub fn available_bytes(&mut self, now: Instant, written: u64) -> usize {
        let Some(rate) = self.rate.map(|rate| rate as f64) else { return usize::MAX };
        let (then, before) = self.last.replace((now, written)).unwrap_or((now, written));
        let earned = now.saturating_duration_since(then).as_secs_f64() * rate;
        // Deduct the written bytes before capping the credit at the bucket's size, because most of
        // them were written right after the previous call, before new credit accrued.
        let spent = written.saturating_sub(before) as f64;
        self.credit = (self.credit - spent + earned).min(rate * BURST_S);
        if self.credit <= rate * PORTION_S {
            self.refused_at = Some(now);
            return 0;
        }
        self.credit.ceil() as usize
    }

    pub fn is_limiting(&self, now: Instant) -> bool {
        self.refused_at.is_some_and(|at| now.saturating_duration_since(at) < LIMITING_FOR)
    }
}

/// The bandwidth demand that a node reports to its peers. Rates are in bytes per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RateDemand {
    /// The highest priority among the messages that wait because this node has used up its share of
    /// the link's rate limit. `None` if none wait.
    pub waiting: Option<u8>,
    pub used: u64,
    pub share: u64,
}

/// Returns this node's share of `rate`. `others` holds each peer's demand, or `None` for a peer
/// that did not respond.
///
/// The nodes with the highest-priority backlog split the bandwidth that the others do not need. A
/// node only takes bandwidth that its peers have already released. An equal share stays reserved
/// for each unresponsive peer, which may still be sending.
pub fn rate_share(rate: u64, own: RateDemand, others: &[Option<RateDemand>]) -> u64 {
    let (known, equal) = (others.iter().flatten(), rate / (others.len() as u64 + 1));
    let mut left = rate - equal * others.iter().filter(|it| it.is_none()).count() as u64;
    let free = left.saturating_sub(known.clone().map(|it| it.share).sum());
    let top = known.clone().chain([&own]).filter_map(|it| it.waiting).max();
    let reserve = (equal / 8).max(1);
    let need = |node: &RateDemand| match node.waiting {
        None => node.used + node.used / 4 + reserve,
        Some(_) if node.waiting == top => rate,
        Some(_) => reserve,
    };
    let mut needs: Vec<_> = known.map(|it| (need(it), false)).chain([(need(&own), true)]).collect();
    needs.sort_unstable();
    let (count, mut share) = (needs.len() as u64, 0);
    for ((need, is_own), unserved) in needs.into_iter().zip((1..=count).rev()) {
        let granted = need.min(left / unserved);
        left -= granted;
        share += if is_own { granted } else { 0 };
    }
    (share + left / count).min(free).max(reserve)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each node's share of a limit of 48,000 bytes per second, after the nodes have
    /// exchanged their bandwidth demands three times. A node is given as (waiting priority, rate
    /// used).
    fn shares<const N: usize>(nodes: [(Option<u8>, u64); N]) -> [u64; N] {
        let share = 48_000 / N as u64;
        let mut all = nodes.map(|(waiting, used)| RateDemand { waiting, used, share });
        for own in (0..N).cycle().take(3 * N) {
            let others: Vec<_> = (0..N).filter(|it| *it != own).map(|it| Some(all[it])).collect();
            all[own].share = rate_share(48_000, all[own], &others);
            assert!(all.iter().map(|it| it.share).sum::<u64>() <= 48_000);
        }
        all.map(|it| it.share)
    }

    #[test]
    fn nodes_with_the_highest_priority_waiting_messages_get_the_unused_bandwidth() {
        assert_eq!(shares([(None, 0); 3]), [16_000; 3]);
        assert_eq!(shares([(Some(5), 0), (None, 0), (None, 4_000)]), [39_000, 2_000, 7_000]);
        assert_eq!(shares([(Some(5), 0), (Some(9), 0), (Some(9), 0)]), [2_000, 23_000, 23_000]);
    }

    #[test]
    fn node_leaves_an_equal_share_of_the_rate_limit_for_each_unreachable_peer() {
        let backlogged = RateDemand { waiting: Some(5), ..RateDemand::default() };
        assert_eq!(rate_share(48_000, backlogged, &[None, None]), 16_000);
        assert_eq!(rate_share(48_000, backlogged, &[None, Some(backlogged)]), 16_000);
    }

    #[test]
    fn throttle_enforces_its_rate_limit_despite_idle_time_and_large_messages() {
        let (start, mut throttle, mut written) = (Instant::now(), Throttle::default(), 0);
        throttle.set(Some(10_000));
        throttle.available_bytes(start, 0);
        let later = start + Duration::from_secs(3_600);
        assert_eq!(throttle.available_bytes(later, 0), 2_500);
        for step in 0..1_000 {
            while throttle.available_bytes(later + Duration::from_millis(100) * step, written) > 0 {
                written += 30_000;
            }
        }
        assert!((990_000..=1_032_500).contains(&written), "{written}");
    }
}
