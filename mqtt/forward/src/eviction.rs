//! Chooses which messages to evict from a peer's full queue: those wanted only by the sessions with
//! the largest backlog. A session that subscribes to everything therefore does not cause losses for
//! the other sessions of its node.

use std::cmp::Reverse;

/// Fixed overhead in bytes that is counted for each item on top of its message.
const ITEM_OVERHEAD_BYTES: u64 = 512;
/// One eviction frees this fraction (1/n) of the queued bytes.
const EVICTION_DIVISOR: u64 = 8;

/// One message in the outbound queue for a peer, as a candidate for eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// The item's sequence number.
    pub sequence: u64,
    /// The size of the item's message in bytes.
    pub size: usize,
    /// The item's index into [`Interest::kinds`].
    pub kind: u32,
}

/// Which sessions subscribe to which queued messages. Messages that match the same filters form a
/// *kind*. Sessions, filters and kinds are identified by index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interest {
    /// The number of sessions on the peer that are considered; they are identified by indexes below
    /// it.
    pub sessions: usize,
    /// For each filter, the sessions that subscribe to it.
    pub filters: Vec<Vec<u32>>,
    /// For each kind of message, the filters that match it.
    pub kinds: Vec<Vec<u32>>,
}

/// The items chosen for eviction, and the sessions affected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Choice {
    /// Sequence numbers of the evicted items, in ascending order.
    pub sequences: Vec<u64>,
    /// The sessions for which at least one queued message is evicted.
    pub losers: Vec<u32>,
}

impl Interest {
    /// Calls `found` once for each session that subscribes to messages of this kind. `seen` is
    /// scratch space with one slot per session; pass a new `mark` in each call.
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

/// Chooses an eighth of the queued bytes for eviction. Messages without subscribers go first. A
/// session with a smaller backlog loses nothing until sessions with a larger one have lost all
/// messages that only they want. Each session loses its oldest messages first.
#[must_use]
pub fn choose_evictions(held: &[Held], interest: &Interest) -> Choice {
    let weight = |held: &Held| held.size as u64 + ITEM_OVERHEAD_BYTES;
    let mut bytes_by_kind = vec![0; interest.kinds.len()];
    for held in held {
        if let Some(sum) = bytes_by_kind.get_mut(held.kind as usize) {
            *sum += weight(held);
        }
    }
    let (mut seen, mut mark) = (vec![0; interest.sessions], 0);
    let mut backlog = vec![0_u64; interest.sessions];
    for (kind, sum) in (0..).zip(&bytes_by_kind) {
        mark += 1;
        interest.each(kind, &mut seen, mark, |session| backlog[session as usize] += sum);
    }
    // Rank each message for eviction by the fewest bytes queued for any of its subscribers.
    let mut least = vec![u64::MAX; interest.kinds.len()];
    for (kind, least) in (0..).zip(&mut least) {
        mark += 1;
        interest
            .each(kind, &mut seen, mark, |session| *least = backlog[session as usize].min(*least));
    }
    let least_of = |held: &Held| least.get(held.kind as usize).copied().unwrap_or(u64::MAX);
    let mut order: Vec<&Held> = held.iter().collect();
    order.sort_unstable_by_key(|held| (Reverse(least_of(held)), held.sequence));
    let (mut choice, mut lost) = (Choice::default(), vec![false; interest.kinds.len()]);
    let (mut freed, wanted) = (0, held.iter().map(weight).sum::<u64>().div_ceil(EVICTION_DIVISOR));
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

    /// Builds a queue in which every tenth message is an alarm. Session 0 subscribes to all
    /// messages, session 1 only to alarms.
    fn held(count: u64) -> Vec<Held> {
        let kind = |sequence| if sequence % 10 == 0 { ALARMS } else { ALL };
        (0..count).map(|sequence| Held { sequence, size: 100, kind: kind(sequence) }).collect()
    }

    fn interest() -> Interest {
        Interest { sessions: 2, filters: vec![vec![0], vec![1]], kinds: vec![vec![0], vec![0, 1]] }
    }

    #[test]
    fn eviction_takes_messages_only_from_the_session_with_the_most_queued() {
        let choice = choose_evictions(&held(80), &interest());
        assert_eq!(choice.sequences, [1, 2, 3, 4, 5, 6, 7, 8, 9, 11]);
        assert_eq!(choice.losers, [0]);
    }

    #[test]
    fn eviction_spares_other_sessions_when_several_wildcard_subscribers_fill_the_queue() {
        let filters = vec![vec![0, 2, 3], vec![1]];
        let choice = choose_evictions(&held(80), &Interest { sessions: 4, filters, ..interest() });
        assert_eq!(choice.sequences.len(), 10);
        assert!(choice.sequences.iter().all(|sequence| sequence % 10 != 0));
        assert_eq!(choice.losers, [0, 2, 3]);
    }

    #[test]
    fn messages_without_subscribers_are_evicted_first() {
        let mut held = held(16);
        held[15].kind = 2;
        let mut interest = interest();
        interest.kinds.push(Vec::new());
        assert_eq!(choose_evictions(&held, &interest).sequences, [1, 15]);
    }

    #[test]
    fn eviction_takes_the_oldest_messages_of_sessions_with_equally_many_queued() {
        let held: Vec<_> = held(100).into_iter().filter(|held| held.kind == ALARMS).collect();
        let choice = choose_evictions(&held, &interest());
        assert_eq!((choice.sequences, choice.losers), (vec![0, 10], vec![0, 1]));
    }

    #[test]
    fn eviction_does_not_panic_on_an_empty_queue_or_a_message_with_unknown_filters() {
        assert_eq!(choose_evictions(&[], &Interest::default()), Choice::default());
        let choice = choose_evictions(&[Held { sequence: 7, size: 0, kind: 9 }], &interest());
        assert_eq!((choice.sequences, choice.losers), (vec![7], vec![]));
    }
}
