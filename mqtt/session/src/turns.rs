//! Round robin in a busy shared group: workers swap turns instead of messages.
//!
//! Where publishers are on several workers, each hands most of its messages to the others and gets as
//! many back. So a worker may keep a message whose turn is another's, and pays the turn back later.

use std::time::Duration;

use spanmq_clock::Instant;

/// A node or worker, and how many members it has.
pub type Share = (u64, u32);

/// How long the rate of a group is measured.
const WINDOW: Duration = Duration::from_millis(100);
/// A worker may be ahead of its turns by what the group gets in this time.
const LEAD: Duration = Duration::from_millis(10);
/// A shorter lead is not worth the swapping: below 10,000 messages a second, turns are exact.
const LEAD_MIN: i32 = 100;

/// The turns of one group on one node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Turns {
    window: Option<Window>,
    /// Messages that a worker may be ahead; 0 while turns are exact.
    lead: i32,
    /// By the worker's number.
    accounts: Vec<Account>,
}

#[derive(Debug, Clone)]
struct Window {
    since: Instant,
    messages: u32,
    /// The worker that has published all of them.
    only: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Account {
    /// Turns that were its members', less messages that they got.
    owed: i32,
    /// It has used up its lead, and hands messages on until it is owed turns again.
    pays_back: bool,
}

impl Turns {
    /// The worker that gets a message of worker `from`, whose turn is that of worker `due`.
    pub(crate) fn swap(&mut self, due: u64, from: u64, workers: &[Share], now: Instant) -> u64 {
        self.measure(from, now);
        if self.lead == 0 {
            return due;
        }
        let lead = self.lead;
        let turns = &mut self.account(due).owed;
        *turns = turns.saturating_add(1);
        let mut others = workers.iter().filter(|(_, members)| *members > 0).map(|(of, _)| *of);
        let own = self.account(from);
        own.pays_back = own.owed <= if own.pays_back { 0 } else { -lead };
        let chosen = if !own.pays_back && others.clone().any(|worker| worker == from) {
            from
        } else {
            others.by_ref().max_by_key(|worker| self.account(*worker).owed).unwrap_or(due)
        };
        let turns = &mut self.account(chosen).owed;
        *turns = turns.saturating_sub(1);
        chosen
    }

    fn measure(&mut self, from: u64, now: Instant) {
        let fresh = Window { since: now, messages: 0, only: Some(from) };
        let window = self.window.get_or_insert_with(|| fresh.clone());
        let elapsed = now.saturating_duration_since(window.since);
        if elapsed >= WINDOW {
            let lead = (f64::from(window.messages) * LEAD.div_duration_f64(elapsed)) as i32;
            self.lead = if window.only.is_none() && lead >= LEAD_MIN { lead } else { 0 };
            if self.lead == 0 {
                self.accounts = Vec::new();
            }
            *window = fresh;
        }
        window.messages = window.messages.saturating_add(1);
        window.only = window.only.filter(|only| *only == from);
    }

    fn account(&mut self, worker: u64) -> &mut Account {
        let at = worker as usize;
        if self.accounts.len() <= at {
            self.accounts.resize(at + 1, Account::default());
        }
        &mut self.accounts[at]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKERS: [Share; 3] = [(0, 6), (1, 4), (2, 0)];

    /// Two seconds of a round robin: (publisher's worker, due worker, chosen worker) of each message.
    fn run(per_second: u32, from: impl Fn(u32) -> u64) -> Vec<(u64, u64, u64)> {
        let (mut turns, period) = (Turns::default(), Duration::from_secs(1) / per_second);
        let one = |number: u32| {
            let (from, due) = (from(number), u64::from(number % 10 >= 6));
            (from, due, turns.swap(due, from, &WORKERS, Instant::BOOT + period * number))
        };
        (0..2 * per_second).map(one).collect()
    }

    /// By how many messages worker 0 is ever ahead of its turns, or behind.
    fn widest_gap(all: &[(u64, u64, u64)]) -> i64 {
        let mut gap = 0;
        let step = |(_, due, chosen): &(u64, u64, u64)| {
            gap += i64::from(*chosen == 0) - i64::from(*due == 0);
            gap.abs()
        };
        all.iter().map(step).max().unwrap()
    }

    #[test]
    fn turns_are_exact_at_usual_rates_and_for_the_publishers_of_one_worker() {
        assert_eq!(widest_gap(&run(9_000, |number| u64::from(number % 2))), 0);
        assert_eq!(widest_gap(&run(100_000, |_| 1)), 0);
    }

    #[test]
    fn in_a_busy_group_most_messages_stay_and_nobody_is_more_than_the_lead_ahead() {
        let all = run(100_000, |number| u64::from(number / 100 % 2));
        let crossed = all.iter().filter(|(from, _, chosen)| from != chosen).count();
        assert!(crossed < all.len() / 7, "a tenth must cross, and half would: {crossed}");
        assert!((1..=1_000).contains(&widest_gap(&all)), "{}", widest_gap(&all));
    }

    #[test]
    fn a_worker_without_members_keeps_nothing() {
        let all = run(100_000, |number| u64::from(number / 100 % 3));
        assert!(all.iter().all(|(_, _, chosen)| *chosen != 2));
        assert!(widest_gap(&all) <= 1_000, "{}", widest_gap(&all));
    }

    #[test]
    fn the_first_message_after_a_pause_is_in_turn() {
        let mut turns = Turns::default();
        let at = |micros: u64| Instant::BOOT + Duration::from_micros(micros);
        for number in 0..15_000 {
            turns.swap(number % 2, number % 2, &WORKERS, at(number * 10));
        }
        assert_eq!(turns.swap(1, 0, &WORKERS, at(150_000)), 0);
        assert_eq!(turns.swap(1, 0, &WORKERS, at(2_000_000)), 1);
    }
}
