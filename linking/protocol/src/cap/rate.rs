//! One node's part of the rate, and keeping to it.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// Seconds of the rate that may leave at once.
const BURST_S: f64 = 0.25;
/// Seconds of the rate below which nothing leaves, since small portions would leave in small packets.
const PORTION_S: f64 = 0.05;
/// A throttle counts as limiting for this long after it has refused.
const LIMITING_FOR: Duration = Duration::from_secs(1);

/// A token bucket over a counter of written bytes. A large message leaves a debt.
#[derive(Debug, Default)]
pub struct Throttle {
    rate: Option<u64>,
    credit: f64,
    last: Option<(Instant, u64)>,
    refused_at: Option<Instant>,
}

impl Throttle {
    /// Bytes a second. None: no limit.
    pub fn set(&mut self, rate: Option<u64>) {
        if self.rate.is_none() {
            *self = Self::default();
        }
        self.rate = rate;
    }

    pub fn rate(&self) -> Option<u64> {
        self.rate
    }

    /// Bytes that may be written now, after `written` in all.
    pub fn room(&mut self, now: Instant, written: u64) -> usize {
        let Some(rate) = self.rate.map(|rate| rate as f64) else { return usize::MAX };
        let (then, before) = self.last.replace((now, written)).unwrap_or((now, written));
        let earned = now.saturating_duration_since(then).as_secs_f64() * rate;
        // Bytes are mostly written right after a look, so they are paid from the credit of then.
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

/// What a node tells the others. Rates are bytes a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RateDemand {
    /// The highest priority that waits because of its share.
    pub waiting: Option<u8>,
    pub used: u64,
    pub share: u64,
}

/// This node's share of `rate`, given the demands of the `others`; none for a node that does not answer.
///
/// The nodes with the most urgent backlog divide what the others do not need. A node takes only what the
/// others have given up, and an equal share stays reserved for a silent one, which may still be sending.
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

    /// The shares of 48,000 after each node has looked at the others a few times.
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
    fn the_most_urgent_backlog_gets_what_the_others_do_not_need() {
        assert_eq!(shares([(None, 0); 3]), [16_000; 3]);
        assert_eq!(shares([(Some(5), 0), (None, 0), (None, 4_000)]), [39_000, 2_000, 7_000]);
        assert_eq!(shares([(Some(5), 0), (Some(9), 0), (Some(9), 0)]), [2_000, 23_000, 23_000]);
    }

    #[test]
    fn both_sides_of_a_partition_stay_within_the_rate() {
        let hungry = RateDemand { waiting: Some(5), ..RateDemand::default() };
        assert_eq!(rate_share(48_000, hungry, &[None, None]), 16_000);
        assert_eq!(rate_share(48_000, hungry, &[None, Some(hungry)]), 16_000);
    }

    #[test]
    fn a_throttle_keeps_its_rate_with_large_messages_and_saves_nothing_up() {
        let (start, mut throttle, mut written) = (Instant::now(), Throttle::default(), 0);
        throttle.set(Some(10_000));
        throttle.room(start, 0);
        let later = start + Duration::from_secs(3_600);
        assert_eq!(throttle.room(later, 0), 2_500);
        for step in 0..1_000 {
            while throttle.room(later + Duration::from_millis(100) * step, written) > 0 {
                written += 30_000;
            }
        }
        assert!((990_000..=1_032_500).contains(&written), "{written}");
    }
}
