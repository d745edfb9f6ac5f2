//! What is evicted in the full queue of a peer: messages that only those wait for who have the most in
//! it. So one session that wants everything costs the others of its node nothing.

use std::cmp::Reverse;

/// What an item takes beside its message.
const ITEM_BYTES: u64 = 512;
/// This part of a queue is made free at a time.
const FREED: u64 = 8;

/// One item of the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// Its number.
    pub sequence: u64,
    /// Bytes of its message.
    pub size: usize,
    /// Which of [`Interest::kinds`] it is.
    pub kind: u32,
}

/// Who waits for what. Sessions, filters and kinds are known by their place.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interest {
    /// How many sessions there are.
    pub sessions: usize,
    /// The sessions of each filter.
    pub filters: Vec<Vec<u32>>,
    /// The filters that match the messages of each kind.
    pub kinds: Vec<Vec<u32>>,
}

/// What goes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Choice {
    /// Numbers of the items, in order.
    pub sequences: Vec<u64>,
    /// The sessions that lose them.
    pub losers: Vec<u32>,
}

impl Interest {
    /// Calls `found` for each session that waits for messages of this kind, once. `seen` has a place for
    /// each session, and a `mark` is used once.
    fn each(&self, kind: u32, seen: &mut [u64], mark: u64, mut found: impl FnMut(u32)) {
        let filters = self.kinds.get(kind as usize).into_iter().flatten();
        let sessions = filters.filter_map(|filter| self.filters.get(*filter as usize)).flatten();
        for session in sessions {
            if let Some(seen) = seen.get_mut(*session as usize)
                && std::mem::replace(seen, mark) != mark
            {
                found(*session);
            }
        }
    }
}

/// Chooses an eighth of what is held. Whoever has less in the queue loses nothing before those who have
/// more have lost all that is only theirs; of one session the oldest goes first. What nobody waits for
/// any more goes before all.
#[must_use]
pub fn choose_evictions(held: &[Held], interest: &Interest) -> Choice {
    let weight = |held: &Held| held.size as u64 + ITEM_BYTES;
    let mut of_kind = vec![0; interest.kinds.len()];
    for held in held {
        if let Some(sum) = of_kind.get_mut(held.kind as usize) {
            *sum += weight(held);
        }
    }
    let (mut seen, mut mark) = (vec![0; interest.sessions], 0);
    let mut has = vec![0_u64; interest.sessions];
    for (kind, sum) in (0..).zip(&of_kind) {
        mark += 1;
        interest.each(kind, &mut seen, mark, |session| has[session as usize] += sum);
    }
    // Of those who wait for a message, the one with the least decides.
    let mut least = vec![u64::MAX; interest.kinds.len()];
    for (kind, least) in (0..).zip(&mut least) {
        mark += 1;
        interest.each(kind, &mut seen, mark, |session| *least = has[session as usize].min(*least));
    }
    let least_of = |held: &Held| least.get(held.kind as usize).copied().unwrap_or(u64::MAX);
    let mut order: Vec<&Held> = held.iter().collect();
    order.sort_unstable_by_key(|held| (Reverse(least_of(held)), held.sequence));
    let (mut choice, mut lost) = (Choice::default(), vec![false; interest.kinds.len()]);
    let (mut freed, wanted) = (0, held.iter().map(weight).sum::<u64>().div_ceil(FREED));
    for held in order {
        if freed >= wanted {
            break;
        }
        freed += weight(held);
        choice.sequences.push(held.sequence);
        if let Some(lost) = lost.get_mut(held.kind as usize) {
            *lost = true;
        }
    }
    choice.sequences.sort_unstable();
    mark += 1;
    for (kind, _) in (0..).zip(lost).filter(|(_, lost)| *lost) {
        interest.each(kind, &mut seen, mark, |session| choice.losers.push(session));
    }
    choice
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: u32 = 0;
    const ALARMS: u32 = 1;

    /// Session 0 wants everything, session 1 only alarms: one message in ten.
    fn held(count: u64) -> Vec<Held> {
        let kind = |sequence| if sequence % 10 == 0 { ALARMS } else { ALL };
        (0..count).map(|sequence| Held { sequence, size: 100, kind: kind(sequence) }).collect()
    }

    fn interest() -> Interest {
        Interest { sessions: 2, filters: vec![vec![0], vec![1]], kinds: vec![vec![0], vec![0, 1]] }
    }

    #[test]
    fn who_has_the_most_loses_his_oldest_and_nobody_else_anything() {
        let choice = choose_evictions(&held(80), &interest());
        assert_eq!(choice.sequences, [1, 2, 3, 4, 5, 6, 7, 8, 9, 11]);
        assert_eq!(choice.losers, [0]);
    }

    #[test]
    fn several_who_want_everything_are_no_reason_to_take_from_the_others() {
        let filters = vec![vec![0, 2, 3], vec![1]];
        let choice = choose_evictions(&held(80), &Interest { sessions: 4, filters, ..interest() });
        assert_eq!(choice.sequences.len(), 10);
        assert!(choice.sequences.iter().all(|sequence| sequence % 10 != 0));
        assert_eq!(choice.losers, [0, 2, 3]);
    }

    #[test]
    fn what_nobody_wants_any_more_goes_first() {
        let mut held = held(16);
        held[15].kind = 2;
        let mut interest = interest();
        interest.kinds.push(Vec::new());
        assert_eq!(choose_evictions(&held, &interest).sequences, [1, 15]);
    }

    #[test]
    fn when_nothing_else_is_left_each_loses_his_oldest() {
        let held: Vec<_> = held(100).into_iter().filter(|held| held.kind == ALARMS).collect();
        let choice = choose_evictions(&held, &interest());
        assert_eq!((choice.sequences, choice.losers), (vec![0, 10], vec![0, 1]));
    }

    #[test]
    fn nothing_is_chosen_of_nothing_and_garbage_does_no_harm() {
        assert_eq!(choose_evictions(&[], &Interest::default()), Choice::default());
        let choice = choose_evictions(&[Held { sequence: 7, size: 0, kind: 9 }], &interest());
        assert_eq!((choice.sequences, choice.losers), (vec![7], vec![]));
    }
}
