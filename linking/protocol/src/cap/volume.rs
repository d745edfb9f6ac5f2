//! Computes the usage of a daily or monthly volume quota from the byte counts that the nodes store.

use serde::{Deserialize, Serialize};
use time::{Date, Duration, OffsetDateTime};

use crate::config::Period;

/// The start of 2025. An earlier time means that the clock is not set yet, as on a device without a
/// battery-backed clock.
const CLOCK_SET_S: u64 = 1_735_689_600;
/// A node stores its byte count whenever it has used another 1/`STEPS` of the volume cap, so a
/// crash forgets at most that much usage.
const STEPS: u64 = 1_000;
/// Several nodes share only 1/`PORTIONS` of the remaining volume at a time. A node's usage is
/// unknown to the others until it is stored, and with whole shares they would soon use it again.
const PORTIONS: u64 = 8;

/// One node's volume usage, as stored in the replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    /// The start of the day or month for which the bytes are counted, in Unix seconds.
    pub since_s: u64,
    pub bytes: u64,
    /// The reading of the node's traffic counter that `bytes` includes. Only traffic beyond this
    /// reading is added later, so that none is counted twice.
    pub counter: Counter,
}

/// The bytes that a link has transferred on one node since counting began. `run` identifies that
/// beginning, so that a restarted counter is recognised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counter {
    pub run: u64,
    pub bytes: u64,
}

/// One node's view of a link's volume quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Volume {
    pub limit: u64,
    pub used: u64,
    /// The end of the current day or month of the volume cap, in Unix seconds.
    pub resets_at_s: u64,
    /// Bytes that this node may use until the next recalculation.
    pub allowance: u64,
    /// This node's current usage record; `None` if the stored one is up to date.
    pub unstored: Option<VolumeRecord>,
    /// Whether `unstored` is large enough to be written to the replicated state immediately, so
    /// that the peers can account for it. If false, the write can wait.
    pub is_urgent: bool,
}

impl Volume {
    /// Computes this node's view of the quota. Each of the `senders` nodes may use an equal part of
    /// the quota that remains according to the stored counts. Together they exceed the limit only
    /// by the parts of those that fail to store their counts until the others have used the rest.
    pub fn of(
        (limit, period): (u64, Period),
        now_s: u64,
        counter: Counter,
        (own, others): (Option<VolumeRecord>, &[VolumeRecord]),
        senders: u64,
    ) -> Self {
        let all = || others.iter().chain(&own);
        let last_s = all().map(|record| record.since_s).max().filter(|_| now_s < CLOCK_SET_S);
        let (since_s, resets_at_s) = bounds(period, last_s.unwrap_or(now_s));
        let bytes =
            |record: &VolumeRecord| if record.since_s >= since_s { record.bytes } else { 0 };
        let stored: u64 = all().map(bytes).sum();
        let counted =
            own.filter(|it| it.counter.run == counter.run).map_or(0, |it| it.counter.bytes);
        let unstored_bytes = counter.bytes.saturating_sub(counted);
        let parts = if senders > 1 { senders * PORTIONS } else { 1 };
        let part = limit.saturating_sub(stored).div_ceil(parts);
        let record = VolumeRecord {
            since_s,
            bytes: own.as_ref().map_or(0, bytes) + unstored_bytes,
            counter,
        };
        Self {
            limit,
            used: stored + unstored_bytes,
            resets_at_s,
            allowance: part.saturating_sub(unstored_bytes),
            unstored: (unstored_bytes > 0).then_some(record),
            is_urgent: unstored_bytes > limit / STEPS || (part > 0 && unstored_bytes > part / 2),
        }
    }

    pub fn is_used_up(&self) -> bool {
        self.used >= self.limit
    }
}

/// The start and the end of the period that contains a time, in Unix seconds.
fn bounds(period: Period, at_s: u64) -> (u64, u64) {
    let at = i64::try_from(at_s).ok().and_then(|it| OffsetDateTime::from_unix_timestamp(it).ok());
    let today = at.unwrap_or(OffsetDateTime::UNIX_EPOCH).date();
    let begins = |date: &Date| period == Period::Day || period == Period::Month(date.day());
    let first = |days: &mut dyn Iterator<Item = i64>| {
        let found = days.filter_map(|days| today.checked_add(Duration::days(days))).find(begins);
        let seconds = found.unwrap_or(today).midnight().assume_utc().unix_timestamp();
        u64::try_from(seconds).unwrap_or(0)
    };
    (first(&mut (-31..=0).rev()), first(&mut (1..=31)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_S: u64 = 86_400;
    /// 2028-03-01, after a leap day.
    const MARCH_S: u64 = 1_835_481_600;

    fn record(since_s: u64, bytes: u64, run: u64) -> VolumeRecord {
        VolumeRecord { since_s, bytes, counter: Counter { run, bytes: 100 } }
    }

    /// Returns the state of a cap of 1,000 bytes per day, as seen by one of three nodes whose
    /// traffic counter reads 130 bytes.
    fn volume(now_s: u64, own: VolumeRecord, others: &[VolumeRecord]) -> Volume {
        Volume::of(
            (1_000, Period::Day),
            now_s,
            Counter { run: 1, bytes: 130 },
            (Some(own), others),
            3,
        )
    }

    #[test]
    fn daily_and_monthly_cap_periods_follow_the_calendar() {
        assert_eq!(bounds(Period::Day, MARCH_S - 1), (MARCH_S - DAY_S, MARCH_S));
        assert_eq!(bounds(Period::Month(1), MARCH_S - 1), (MARCH_S - 29 * DAY_S, MARCH_S));
        assert_eq!(bounds(Period::Month(1), MARCH_S), (MARCH_S, MARCH_S + 31 * DAY_S));
        assert_eq!(bounds(Period::Month(28), MARCH_S), (MARCH_S - 2 * DAY_S, MARCH_S + 27 * DAY_S));
    }

    #[test]
    fn each_node_may_use_an_equal_part_of_the_remaining_volume_cap() {
        let seen = volume(MARCH_S, record(MARCH_S, 10, 1), &[record(MARCH_S, 30, 7)]);
        assert_eq!((seen.used, seen.allowance), (70, 40 - 30));
        let stored = seen.unstored.unwrap();
        let again = volume(MARCH_S, stored, &[record(MARCH_S, 30, 7)]);
        assert_eq!((again.used, again.allowance, again.unstored), (70, 39, None));
    }

    const LIMIT: u64 = 1_000_000;

    /// The total usage of nodes that always use their whole allowance. Each stores its count in the
    /// rounds that are multiples of its period.
    fn total_usage(periods: &[u64]) -> u64 {
        let (mut used, mut stored) = (vec![0; periods.len()], vec![None; periods.len()]);
        for round in 1..=5_000 {
            for (node, period) in periods.iter().enumerate() {
                let view = |bytes, stored: &[Option<VolumeRecord>]| {
                    let others = stored.iter().enumerate().filter(|(other, _)| *other != node);
                    let others = Vec::from_iter(others.filter_map(|(_, record)| *record));
                    let (counter, senders) = (Counter { run: 1, bytes }, periods.len() as u64);
                    Volume::of(
                        (LIMIT, Period::Day),
                        MARCH_S,
                        counter,
                        (stored[node], &others),
                        senders,
                    )
                };
                used[node] += view(used[node], &stored).allowance;
                if round % period == 0 {
                    stored[node] = view(used[node], &stored).unstored.or(stored[node]);
                }
            }
        }
        used.iter().sum()
    }

    #[test]
    fn nodes_that_store_their_counts_at_different_paces_stay_within_the_volume() {
        for periods in [&[1][..], &[1, 8], &[1, 1, 1], &[1, 8, 8], &[1, 1, 8, 8, 8]] {
            let (used, rounding) = (total_usage(periods), periods.len() as u64);
            assert!((LIMIT..=LIMIT + rounding).contains(&used), "{periods:?}: {used}");
        }
    }

    #[test]
    fn node_that_never_stores_its_count_exceeds_the_volume_only_by_its_part() {
        let used = total_usage(&[1, 1, u64::MAX]);
        assert!((LIMIT..LIMIT + LIMIT / 23).contains(&used), "{used}");
    }

    #[test]
    fn volume_usage_survives_a_restart_and_resets_in_a_new_period() {
        assert_eq!(volume(MARCH_S, record(MARCH_S, 500, 9), &[]).used, 630);
        assert_eq!(volume(MARCH_S + DAY_S, record(MARCH_S, 500, 1), &[]).used, 30);
    }

    #[test]
    fn unset_or_corrected_clock_does_not_reset_the_quota() {
        for (now_s, since_s) in [(60, MARCH_S), (MARCH_S, MARCH_S + 900 * DAY_S)] {
            let seen = volume(now_s, record(since_s, 990, 1), &[]);
            assert!(seen.is_used_up() && seen.allowance == 0);
            assert_eq!(seen.unstored.map(|record| record.since_s), Some(MARCH_S));
        }
    }
}
