//! The ranges of time that the cluster's clock has jumped over (decision 68). Pure.
//!
//! Between a stored time and the present, the clock has either run or jumped over each millisecond.
//! The part outside all ranges is therefore never more than the real age, whatever the order of steps
//! and boots, and whichever member took them. A duplicate or needless range only delays an expiry, so
//! members simply keep the union of all ranges that they learn.

/// Maximum number of ranges that are remembered.
const SKIPS_MAX: usize = 16;
/// The most by which members differ about the start or the end of one jump.
const NEAR_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Skip {
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
}

impl Skip {
    fn is_same_jump(self, other: Self) -> bool {
        self.from_ms < other.to_ms
            && other.from_ms < self.to_ms
            && self.from_ms.abs_diff(other.from_ms) <= NEAR_MS
            && self.to_ms.abs_diff(other.to_ms) <= NEAR_MS
    }
}

/// The ranges, ordered by their ends. They may overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Skips(Vec<Skip>);

impl Skips {
    pub(crate) const NONE: Self = Self(Vec::new());

    pub(crate) fn add(&mut self, skip: Skip) {
        match self.0.iter_mut().find(|it| it.is_same_jump(skip)) {
            Some(it) => {
                (it.from_ms, it.to_ms) = (it.from_ms.min(skip.from_ms), it.to_ms.max(skip.to_ms));
            }
            None => self.0.push(skip),
        }
        self.0.sort_by_key(|it| it.to_ms);
        self.0.drain(..self.0.len().saturating_sub(SKIPS_MAX));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Skip> {
        self.0.iter().copied()
    }

    /// No later time is affected by a range.
    pub(crate) fn end_ms(&self) -> u64 {
        self.0.last().map_or(0, |it| it.to_ms)
    }

    /// How much of the time since `start_ms` was jumped over. A range that ends in the future does not
    /// count: a boot has undone that jump, and the clock may now be running through the range.
    pub(crate) fn since_ms(&self, start_ms: u64, now_ms: u64) -> u64 {
        let (mut sum_ms, mut counted_from_ms) = (0, u64::MAX);
        for skip in self.0.iter().rev().filter(|it| it.to_ms.saturating_sub(NEAR_MS) <= now_ms) {
            let from_ms = skip.from_ms.max(start_ms);
            sum_ms += skip.to_ms.min(counted_from_ms).saturating_sub(from_ms);
            counted_from_ms = counted_from_ms.min(from_ms);
        }
        sum_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn skips(minutes: &[(u64, u64)]) -> Skips {
        let mut skips = Skips::NONE;
        for (from, to) in minutes {
            skips.add(Skip { from_ms: from * MINUTE, to_ms: to * MINUTE });
        }
        skips
    }

    #[test]
    fn overlapping_ranges_count_once_and_only_after_the_start() {
        let skips = skips(&[(50, 60), (10, 20), (15, 30), (16, 17), (10, 20)]);
        let since = [0, 25, 40, 60].map(|it| skips.since_ms(it * MINUTE, 70 * MINUTE) / MINUTE);
        assert_eq!(since, [30, 15, 10, 0]);
    }

    #[test]
    fn undone_jump_does_not_stop_ages_or_hide_a_later_jump() {
        let skips = skips(&[(10, 9_000), (20, 30)]);
        assert_eq!(skips.since_ms(15 * MINUTE, 40 * MINUTE), 10 * MINUTE);
    }

    #[test]
    fn jump_that_members_take_at_different_moments_is_one_range() {
        let mut skips = skips(&[(10, 20)]);
        skips.add(Skip { from_ms: 10 * MINUTE + 300, to_ms: 20 * MINUTE + 300 });
        assert_eq!(skips.0, [Skip { from_ms: 10 * MINUTE, to_ms: 20 * MINUTE + 300 }]);
    }
}
