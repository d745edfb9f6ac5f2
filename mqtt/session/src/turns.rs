//! Round robin for a busy shared group, in which workers exchange turns instead of messages.
//!
//! With publishers on several workers, strict round robin makes each worker send most messages to
//! other workers and receive as many back. To avoid that, a worker may deliver a message locally
//! out of turn, and give up a turn later to compensate.

use std::time::Duration;

use spanmq_clock::Instant;

/// The number of a node or worker, and how many members of one shared group it has.
pub type Share = (u64, u32);

/// Length of the window over which a group's message rate is measured.
const WINDOW: Duration = Duration::from_millis(100);
/// A worker may receive more of a shared group's messages than strict round robin would give it.
/// The excess is limited to as many messages as the whole group receives in this time.
const LEAD: Duration = Duration::from_millis(10);
/// Round robin is relaxed only if the group's message rate allows a worker at least this many
/// messages more than its round-robin share. Below 10,000 messages per second it is therefore
/// strict.
const LEAD_MIN: i32 = 100;

/// Tracks how far each worker of a node is ahead of or behind its round-robin share of one group.
#[derive(Debug, Clone, Default)]
pub(crate) struct Turns {
    window: Option<Window>,
    /// How many messages a worker may receive beyond its round-robin share; 0 while round robin is
    /// strict.
    lead: i32,
    /// How far each worker is ahead of or behind its round-robin share, indexed by worker number.
    accounts: Vec<Account>,
}

#[derive(Debug, Clone)]
struct Window {
    since: Instant,
    messages: u32,
    /// The worker that published all messages in this rate-measurement window; `None` if there were
    /// several.
    only: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Account {
    /// Messages that strict round robin would have given this worker, minus those that it got.
    owed: i32,
    /// Whether the worker got too far ahead of its round-robin share, and passes messages to other
    /// workers until it is no longer ahead.
    pays_back: bool,
}

impl Turns {
    /// Picks the worker for a message published on worker `from`, when it is worker `due`'s turn.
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

    /// Simulates two seconds of round robin. Returns three workers for each message: the one that
    /// published it, the one whose turn it was, and the one that was chosen.
    fn run(per_second: u32, from: impl Fn(u32) -> u64) -> Vec<(u64, u64, u64)> {
        let (mut turns, period) = (Turns::default(), Duration::from_secs(1) / per_second);
        let one = |number: u32| {
            let (from, due) = (from(number), u64::from(number % 10 >= 6));
            (from, due, turns.swap(due, from, &WORKERS, Instant::BOOT + period * number))
        };
        (0..2 * per_second).map(one).collect()
    }

    /// The largest deviation of worker 0 from its strict round-robin share, in messages.
    fn widest_gap(all: &[(u64, u64, u64)]) -> i64 {
        let mut gap = 0;
        let step = |(_, due, chosen): &(u64, u64, u64)| {
            gap += i64::from(*chosen == 0) - i64::from(*due == 0);
            gap.abs()
        };
        all.iter().map(step).max().unwrap()
    }

    #[test]
    fn round_robin_is_strict_at_low_rates_or_with_one_publishing_worker() {
        assert_eq!(widest_gap(&run(9_000, |number| u64::from(number % 2))), 0);
        assert_eq!(widest_gap(&run(100_000, |_| 1)), 0);
    }

    #[test]
    fn busy_shared_group_delivers_mostly_on_the_publishers_worker_and_stays_balanced() {
        let all = run(100_000, |number| u64::from(number / 100 % 2));
        let crossed = all.iter().filter(|(from, _, chosen)| from != chosen).count();
        assert!(crossed < all.len() / 7, "expected about a tenth to change workers: {crossed}");
        assert!((1..=1_000).contains(&widest_gap(&all)), "{}", widest_gap(&all));
    }

    #[test]
    fn worker_without_group_members_is_never_chosen() {
        let all = run(100_000, |number| u64::from(number / 100 % 3));
        assert!(all.iter().all(|(_, _, chosen)| *chosen != 2));
        assert!(widest_gap(&all) <= 1_000, "{}", widest_gap(&all));
    }

    #[test]
    fn round_robin_is_strict_again_after_a_pause() {
        let mut turns = Turns::default();
        let at = |micros: u64| Instant::BOOT + Duration::from_micros(micros);
        for number in 0..15_000 {
            turns.swap(number % 2, number % 2, &WORKERS, at(number * 10));
        }
        assert_eq!(turns.swap(1, 0, &WORKERS, at(150_000)), 0);
        assert_eq!(turns.swap(1, 0, &WORKERS, at(2_000_000)), 1);
    }
}
