//! Recognises the QoS 1 messages that are sent again after a home has changed its primary or restarted.
//!
//! A duplicate is normally harmless. But a full queue drops its oldest messages, so the duplicate of a
//! dropped one would arrive behind the originals of its successors.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_clock::Instant;
use spanmq_session::{JournalOp, Message, MessageId, QoS};

use super::received::{Key, hash, key};

/// How many of the journal's last QoS 1 deliveries are remembered: 256 KiB.
const DELIVERIES_MAX: usize = 16_384;
/// How long resends are expected, from the first QoS 1 delivery on.
const WINDOW: Duration = Duration::from_secs(60);
/// The filter ends early once this many pairs of a publisher and a session have a new message.
const PAIRS_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct Resends {
    /// Spares deliveries the lock while there is nothing to recognise.
    is_active: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The deliveries that were read from the journal, oldest first.
    read: VecDeque<Key>,
    filter: Option<Filter>,
}

#[derive(Debug)]
struct Filter {
    ends: Instant,
    known: HashSet<Key>,
    /// The hashes of the publishers and sessions between which an unknown message has passed. It may be a
    /// forgotten duplicate, and must then not remain the last.
    passed: HashSet<(u64, u64)>,
}

impl Resends {
    /// Remembers the QoS 1 messages that `ops` from the journal add to a session's queue. An entry
    /// without a body is never delivered, and one of a shared group may pass to another member.
    pub(super) fn note(
        &self,
        client_id: &str,
        ops: &[JournalOp],
        has_body: impl Fn(MessageId) -> bool,
    ) {
        let entries = ops.iter().filter_map(|op| match op {
            JournalOp::Enqueued(entry) if entry.shared.is_none() => Some(entry),
            _ => None,
        });
        let messages = entries.filter(|it| it.qos == QoS::AtLeastOnce).map(|it| it.message);
        self.add(client_id, messages.filter(|it| has_body(*it)));
    }

    fn add(&self, client_id: &str, messages: impl Iterator<Item = MessageId>) {
        let mut state = self.state.lock();
        state.filter = None;
        for message in messages {
            if state.read.len() == DELIVERIES_MAX {
                state.read.pop_front();
            }
            state.read.push_back(key(message, client_id));
        }
        self.is_active.store(!state.read.is_empty(), Relaxed);
    }

    pub(super) fn clear(&self) {
        *self.state.lock() = State::default();
    }

    /// Whether the session of `client_id` has had this message, and may skip it. It never skips a retained
    /// one, which its worker has already noted as the topic's last value.
    #[inline]
    pub(super) fn skips(&self, now: Instant, message: &Message, client_id: &str) -> bool {
        self.is_active.load(Relaxed) && self.look_up(now, message, client_id)
    }

    fn look_up(&self, now: Instant, message: &Message, client_id: &str) -> bool {
        let (key, pair) = (key(message.id, client_id), (hash(&message.from), hash(client_id)));
        let State { read, filter: kept } = &mut *self.state.lock();
        let filter = kept.get_or_insert_with(|| {
            let known = std::mem::take(read).into_iter().collect();
            Filter { ends: now + WINDOW, known, passed: HashSet::new() }
        });
        if now >= filter.ends || filter.passed.len() >= PAIRS_MAX {
            *kept = None;
            self.is_active.store(false, Relaxed);
            return false;
        }
        let skips =
            !message.retain && filter.known.contains(&key) && !filter.passed.contains(&pair);
        if !skips {
            filter.passed.insert(pair);
        }
        skips
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> MessageId {
        MessageId((number as u128).to_be_bytes())
    }

    fn of(number: usize, from: &str) -> Message {
        let message = crate::session_store::journal::tests::message(0);
        Message { id: id(number), from: from.into(), ..Message::clone(&message) }
    }

    fn after(deliveries: usize) -> Resends {
        let resends = Resends::default();
        resends.add("s", (0..deliveries).map(id));
        resends
    }

    #[test]
    fn only_the_session_that_has_had_a_message_skips_it() {
        let (resends, now) = (after(2), Instant::now());
        assert!(!resends.skips(now, &of(0, "p"), "other"));
        assert_eq!([0, 1, 2].map(|it| resends.skips(now, &of(it, "p"), "s")), [true, true, false]);
    }

    #[test]
    fn successors_of_a_forgotten_duplicate_follow_it() {
        let (resends, now) = (after(DELIVERIES_MAX + 1), Instant::now());
        assert_eq!([0, 1].map(|it| resends.skips(now, &of(it, "p"), "s")), [false, false]);
        assert!(resends.skips(now, &of(2, "other"), "s"));
    }

    #[test]
    fn retained_message_and_its_successors_are_delivered_again() {
        let (resends, now) = (after(2), Instant::now());
        assert!(!resends.skips(now, &Message { retain: true, ..of(0, "p") }, "s"));
        assert!(!resends.skips(now, &of(1, "p"), "s"));
    }

    #[test]
    fn deliveries_are_forgotten_after_the_window() {
        let (resends, now) = (after(2), Instant::now());
        assert!(resends.skips(now, &of(0, "p"), "s"));
        assert!(!resends.skips(now + WINDOW, &of(1, "p"), "s"));
        assert!(!resends.is_active.load(Relaxed) && resends.state.lock().filter.is_none());
    }
}
