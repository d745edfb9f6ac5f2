//! The forward steps of the expiry clock, and what they mean for the times that were stored before
//! them. Pure.

use crate::skips::{Skip, Skips};

/// Maximum number of steps that are remembered.
const STEPS_MAX: usize = 16;
/// The most by which the sizes of one step differ between members.
const SPREAD_MS: u64 = 1_000;
/// Other members store times by the old clock until they take a step. One that is cut off for longer than
/// this has lost its homes.
const LAG_MAX_MS: u64 = 10_000;
/// The first step within this time of a boot counts as the correction of a clock that was behind.
const CORRECTION_WITHIN_MS: u64 = 86_400_000;
/// Among the saved numbers, this marks a skipped range. A step has 0 or 1 in its place.
const SKIP_TAG: u64 = 2;

/// A jump of the clock by `by_ms`, when it showed `at_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Step {
    /// What the clock showed at the boot before the step.
    boot_ms: u64,
    at_ms: u64,
    by_ms: u64,
    /// Whether the step makes up for the time in which the machine was off. That time has really
    /// passed for the deadlines of earlier boots.
    is_correction: bool,
}

impl Step {
    /// The last time that counts as one of the old clock.
    fn last_ms(&self) -> u64 {
        self.at_ms + self.by_ms.saturating_sub(SPREAD_MS).min(LAG_MAX_MS)
    }

    /// Whether the clocks of both steps have skipped some of the same time.
    fn overlaps(&self, other: &Self) -> bool {
        self.at_ms < other.at_ms + other.by_ms && other.at_ms < self.at_ms + self.by_ms
    }

    /// Whether it moves each time that it covers past `later`, as the correction of a member that has
    /// booted far behind its cluster does.
    fn passes(&self, later: &Self) -> bool {
        self.is_correction
            && self.at_ms < later.at_ms
            && self.boot_ms + self.by_ms > later.last_ms()
    }
}

/// The steps so far, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Steps {
    list: Vec<Step>,
    /// The steps of earlier boots that the clock has not reached again.
    ahead: Vec<Step>,
    /// A lower bound for the shift of deadlines. Unlike `list`, it loses nothing to a boot or a new leader.
    skips: Skips,
    /// The time of the boot, by the present clock.
    boot_ms: u64,
    /// Whether the clock still runs on from what this machine believed at its boot.
    is_unconfirmed: bool,
}

impl Steps {
    pub(crate) const NONE: Self = Self {
        list: Vec::new(),
        ahead: Vec::new(),
        skips: Skips::NONE,
        boot_ms: 0,
        is_unconfirmed: false,
    };

    /// Begins a boot at `now_ms`. A step from that time or later is set aside, because new times would
    /// be mistaken for those before it. It counts again if the cluster's time then turns out to be later.
    pub(crate) fn boot(&mut self, now_ms: u64, is_unconfirmed: bool) {
        let all = self.list.drain(..).chain(self.ahead.drain(..));
        (self.list, self.ahead) = all.partition(|step| step.last_ms() < now_ms);
        self.list.sort_by_key(|it| it.at_ms);
        (self.boot_ms, self.is_unconfirmed) = (now_ms, is_unconfirmed);
    }

    pub(crate) fn add(&mut self, at_ms: u64, by_ms: u64) {
        let is_early = at_ms.saturating_sub(self.boot_ms) < CORRECTION_WITHIN_MS;
        let is_correction = std::mem::take(&mut self.is_unconfirmed) && is_early;
        self.list.push(Step { boot_ms: self.boot_ms, at_ms, by_ms, is_correction });
        self.list.drain(..self.list.len().saturating_sub(STEPS_MAX));
        self.boot_ms += by_ms;
        if !is_correction {
            self.skip(at_ms, by_ms);
        }
    }

    /// Keeps a jump from counting towards any age, even if it looks like the correction of a boot.
    pub(crate) fn skip(&mut self, at_ms: u64, by_ms: u64) {
        self.skips.add(Skip { from_ms: at_ms, to_ms: at_ms + by_ms });
    }

    /// Takes the leader's steps, because its deadlines are replicated to members that have not seen them.
    pub(crate) fn adopt(&mut self, leader: Self) {
        leader.skips.iter().for_each(|it| self.skips.add(it));
        let mut all = leader.list;
        for own in &self.list {
            let is_same = |it: &Step| it.overlaps(own) && it.by_ms.abs_diff(own.by_ms) <= SPREAD_MS;
            if let Some(it) = all.iter_mut().find(|it| is_same(it)) {
                // This member has taken the same step, perhaps later.
                (it.boot_ms, it.at_ms) = (it.boot_ms.min(own.boot_ms), it.at_ms.max(own.at_ms));
            } else if all.iter().all(|it| !it.overlaps(own) || it.passes(own) || own.passes(it)) {
                all.push(*own);
            }
        }
        all.sort_by_key(|it| it.at_ms);
        all.drain(..all.len().saturating_sub(STEPS_MAX));
        self.list = all;
    }

    /// No later time is affected by a step.
    pub(crate) fn affects_until_ms(&self) -> u64 {
        self.list.iter().map(Step::last_ms).fold(self.skips.end_ms(), u64::max)
    }

    /// What the present clock would have shown when it showed `ms`, if that was during this boot.
    pub(crate) fn corrected_ms(&self, ms: u64) -> u64 {
        self.moved(ms, |step, ms| ms >= step.boot_ms)
    }

    /// By how much a deadline that began at `start_ms` must move to keep its remaining time.
    pub(crate) fn shift_ms(&self, start_ms: u64, now_ms: u64) -> u64 {
        let stepped_ms = self.moved(start_ms, |step, ms| ms >= step.boot_ms || !step.is_correction);
        // The ranges are in the cluster's time, which a time from before a correction is not.
        let shared_ms = self.moved(start_ms, |step, ms| ms >= step.boot_ms && step.is_correction);
        stepped_ms.max(shared_ms + self.skips.since_ms(shared_ms, now_ms)) - start_ms
    }

    fn moved(&self, ms: u64, applies: impl Fn(&Step, u64) -> bool) -> u64 {
        self.list.iter().fold(ms, |ms, step| {
            if applies(step, ms) && ms <= step.last_ms() { ms + step.by_ms } else { ms }
        })
    }

    /// The steps as numbers, for a file.
    #[must_use]
    pub fn to_numbers(&self) -> Vec<u64> {
        let steps = self.list.iter();
        let steps = steps.flat_map(|it| [it.boot_ms, it.at_ms, it.by_ms, it.is_correction.into()]);
        let skips = self.skips.iter().flat_map(|it| [0, it.from_ms, it.to_ms, SKIP_TAG]);
        [self.boot_ms, self.is_unconfirmed.into()].into_iter().chain(steps).chain(skips).collect()
    }

    /// The inverse of [`Self::to_numbers`]. Too few or implausible numbers give no steps.
    #[must_use]
    pub fn from_numbers(numbers: &[u64]) -> Self {
        let is_plausible = numbers.iter().all(|it| *it < 1 << 56);
        let Some((&[boot_ms, is_unconfirmed], steps)) =
            numbers.split_first_chunk().filter(|_| is_plausible)
        else {
            return Self::NONE;
        };
        let (mut list, mut skips) = (Vec::new(), Skips::NONE);
        for entry in steps.as_chunks::<4>().0 {
            match *entry {
                [_, from_ms, to_ms, SKIP_TAG] => skips.add(Skip { from_ms, to_ms }),
                [boot_ms, at_ms, by_ms, tag] => {
                    list.push(Step { boot_ms, at_ms, by_ms, is_correction: tag > 0 });
                }
            }
        }
        list.truncate(STEPS_MAX);
        Self { list, ahead: Vec::new(), skips, boot_ms, is_unconfirmed: is_unconfirmed > 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const BOOT: u64 = 1_000 * HOUR;
    /// A time after all steps.
    const LATER: u64 = BOOT + 99 * HOUR;

    /// The clock jumps by three hours, one hour after the boot.
    fn after_a_step(is_unconfirmed: bool) -> Steps {
        let mut steps = Steps::NONE;
        steps.boot(BOOT, is_unconfirmed);
        steps.add(BOOT + HOUR, 3 * HOUR);
        steps
    }

    #[test]
    fn correction_after_a_boot_moves_only_the_deadlines_of_that_boot() {
        let shifts = [BOOT - 1, BOOT, BOOT + HOUR, BOOT + 4 * HOUR]
            .map(|it| after_a_step(true).shift_ms(it, LATER));
        assert_eq!(shifts, [0, 3 * HOUR, 3 * HOUR, 0]);
    }

    #[test]
    fn any_other_step_moves_all_deadlines_but_no_date_of_an_earlier_boot() {
        let mut steps = after_a_step(false);
        assert_eq!(
            (steps.shift_ms(BOOT - 1, LATER), steps.corrected_ms(BOOT - 1)),
            (3 * HOUR, BOOT - 1)
        );
        steps.add(BOOT + 5 * HOUR, HOUR);
        assert_eq!(steps.corrected_ms(BOOT + 1), BOOT + 1 + 4 * HOUR);
        assert_eq!(steps.corrected_ms(BOOT + 4 * HOUR), BOOT + 5 * HOUR);
    }

    #[test]
    fn step_moves_the_times_of_a_member_that_takes_it_late_but_none_of_the_new_clock() {
        for (by_ms, shifts) in [(HOUR, [HOUR, HOUR, 0]), (3_000, [3_000, 0, 0])] {
            let mut steps = Steps::NONE;
            steps.add(BOOT, by_ms);
            assert_eq!([2_000, 9_000, by_ms].map(|it| steps.shift_ms(BOOT + it, LATER)), shifts);
        }
    }

    #[test]
    fn member_counts_each_step_of_the_leader_once_whatever_it_has_seen() {
        // It has booted with the right time, with a wrong one, or has taken the step a minute later.
        for (boot_ms, step) in [
            (BOOT + 5 * HOUR, None),
            (BOOT + HOUR / 2, Some((BOOT + HOUR / 2, 5 * HOUR))),
            (BOOT, Some((BOOT + HOUR + 60_000, 3 * HOUR))),
        ] {
            let mut member = Steps::NONE;
            member.boot(boot_ms, true);
            step.into_iter().for_each(|(at_ms, by_ms)| member.add(at_ms, by_ms));
            for _ in 0..2 {
                member.adopt(after_a_step(true));
                assert_eq!(
                    [BOOT + 5, BOOT + 6 * HOUR].map(|it| member.shift_ms(it, LATER)),
                    [3 * HOUR, 0]
                );
            }
        }
    }

    #[test]
    fn step_still_counts_after_the_leader_has_booted_far_behind_it() {
        let (mut leader, mut member) = (after_a_step(true), after_a_step(true));
        leader.boot(BOOT - 9 * HOUR, true);
        leader.add(BOOT - 9 * HOUR, 14 * HOUR);
        member.adopt(leader.clone());
        leader.boot(BOOT + 5 * HOUR, true);
        for steps in [leader, member] {
            let corrected = [BOOT - 9 * HOUR, BOOT + 5].map(|it| steps.corrected_ms(it));
            assert_eq!(corrected, [BOOT + 5 * HOUR, BOOT + 5 + 3 * HOUR]);
        }
    }

    #[test]
    fn leaders_correction_that_overshoots_moves_earlier_deadlines_on_all_members() {
        let (mut leader, mut member) = (Steps::NONE, Steps::NONE);
        leader.boot(BOOT - 3 * HOUR, true);
        leader.add(BOOT - 3 * HOUR, 4 * HOUR);
        leader.skip(BOOT - 3 * HOUR, 4 * HOUR);
        member.boot(BOOT - HOUR, true);
        member.add(BOOT - HOUR, 2 * HOUR);
        member.adopt(Steps::from_numbers(&leader.to_numbers()));
        for steps in [leader, member] {
            assert_eq!([BOOT - 5, BOOT + HOUR].map(|it| steps.shift_ms(it, LATER)), [HOUR + 5, 0]);
            assert_eq!(steps.corrected_ms(BOOT - 5), BOOT - 5);
        }
    }

    #[test]
    fn step_moves_all_deadlines_although_the_leader_takes_it_for_a_correction() {
        let mut member = after_a_step(false);
        member.adopt(after_a_step(true));
        assert_eq!(member.shift_ms(BOOT - 1, LATER), 3 * HOUR);
    }

    #[test]
    fn step_counts_again_once_a_clock_that_has_booted_behind_jumps_past_it() {
        let mut steps = after_a_step(false);
        steps.boot(BOOT - HOUR, true);
        assert_eq!(steps.shift_ms(BOOT + 5, BOOT - HOUR), 0);
        let mut steps = Steps::from_numbers(&steps.to_numbers());
        steps.add(BOOT - HOUR, 6 * HOUR);
        assert_eq!(steps.shift_ms(BOOT + 5, BOOT + 5 * HOUR), 3 * HOUR);
    }

    #[test]
    fn steps_outlive_a_boot_unless_the_clock_starts_before_them_again() {
        let saved = after_a_step(true).to_numbers();
        for (now_ms, shift_ms) in [(BOOT + 9 * HOUR, 3 * HOUR), (BOOT, 0)] {
            let mut steps = Steps::from_numbers(&saved);
            assert_eq!(steps, after_a_step(true));
            steps.boot(now_ms, true);
            assert_eq!(steps.shift_ms(BOOT + 5, LATER), shift_ms);
        }
        assert_eq!(Steps::from_numbers(&[]), Steps::NONE);
    }
}
