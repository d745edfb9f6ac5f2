//! Remembers recent QoS 2 deliveries to this worker's sessions, to filter duplicates.
//!
//! If a QoS 2 PUBLISH is routed and then refused (a link or peer could not hold it), a client that
//! is not notified sends it again, and it keeps its ID ([`Message::repeated`]). Likewise, a message
//! forwarded by a session's former node may also have arrived directly. The session may have
//! completed the first delivery long before, so the worker keeps this history.
//!
//! [`Message::repeated`]: spanmq_session::Message::repeated

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};

use spanmq_queue::FifoMap;
use spanmq_session::MessageId;

/// QoS 2 deliveries that a worker remembers: 24 bytes each, 1.5 MiB in all.
const DELIVERIES_MAX: usize = 65_536;
/// Maximum number of deliveries of resent messages that are remembered in a separate map, to
/// recognise the original message if it arrives later over another path.
const REPEATS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(crate) struct Qos2History {
    /// Hashes client IDs, of which only the hash is stored. The chance of a collision is 1 in 2⁶⁴.
    names: RandomState,
    /// Recent QoS 2 deliveries, as message ID and client ID hash. There is no index, because every
    /// delivery appends and only a duplicate searches.
    deliveries: VecDeque<(MessageId, u64)>,
    /// Sequence number of the first entry in `deliveries`.
    first: u64,
    /// For each session that moved here from another node, the sequence number in `deliveries`
    /// before which its entries are ignored.
    begins: HashMap<u64, u64>,
    /// The resent message that was looked up last, and the sessions that already received it. This
    /// is cached because the same message is looked up once for every matching session.
    asked: Option<(MessageId, HashSet<u64>)>,
    /// Deliveries flagged as possible duplicates, by message and session, with their sequence
    /// numbers.
    repeats: FifoMap<(MessageId, u64), u64, REPEATS_MAX>,
}

impl Qos2History {
    pub(crate) fn note(&mut self, message: MessageId, repeated: bool, client_id: &str) {
        let session = self.names.hash_one(client_id);
        if repeated {
            self.repeats.insert((message, session), self.next());
        }
        if self.deliveries.len() >= DELIVERIES_MAX {
            self.deliveries.pop_front();
            self.first += 1;
        }
        self.deliveries.push_back((message, session));
        if let Some((asked, had)) = &mut self.asked
            && *asked == message
        {
            had.insert(session);
        }
    }

    /// Whether the session already received this message. `repeated` marks it as a possible
    /// duplicate; an unmarked original can also arrive after its duplicate.
    pub(crate) fn had(&mut self, message: MessageId, repeated: bool, client_id: &str) -> bool {
        if !repeated && self.repeats.is_empty() {
            return false;
        }
        let session = self.names.hash_one(client_id);
        if !repeated {
            let noted = self.repeats.get(&(message, session));
            return noted.is_some_and(|number| *number >= self.begin_of(session));
        }
        let known = self.asked.as_ref().is_some_and(|(asked, _)| *asked == message);
        if !known {
            let of = (self.first..).zip(&self.deliveries).filter(|(_, (id, _))| *id == message);
            let of = of.filter(|(number, (_, session))| *number >= self.begin_of(*session));
            self.asked = Some((message, of.map(|(_, (_, session))| *session).collect()));
        }
        self.asked.as_ref().is_some_and(|(_, had)| had.contains(&session))
    }

    /// Forgets the deliveries to a session that moves here from another node. The arriving session
    /// may lack messages that were delivered here under its client ID before, so they must not be
    /// filtered as duplicates.
    pub(crate) fn forget(&mut self, client_id: &str) {
        let session = self.names.hash_one(client_id);
        if let Some((_, had)) = &mut self.asked {
            had.remove(&session);
        }
        if self.begins.len() >= DELIVERIES_MAX {
            let first = self.first;
            self.begins.retain(|_, begin| *begin > first);
            // Clear the whole history if too many moved sessions are still tracked. This may let a
            // duplicate through, which is better than losing a message.
            if self.begins.len() > DELIVERIES_MAX / 2 {
                let (next, names) = (self.next(), self.names.clone());
                *self = Self { first: next, names, ..Self::default() };
            }
        }
        self.begins.insert(session, self.next());
    }

    fn begin_of(&self, session: u64) -> u64 {
        self.begins.get(&session).copied().unwrap_or(0)
    }

    fn next(&self) -> u64 {
        self.first + self.deliveries.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u128) -> MessageId {
        MessageId(number.to_be_bytes())
    }

    #[test]
    fn duplicate_check_finds_a_delivery_recorded_after_an_earlier_check() {
        let mut history = Qos2History::default();
        history.note(id(1), false, "a");
        assert!(history.had(id(1), true, "a"));
        assert!(!history.had(id(1), true, "b"));
        assert!(!history.had(id(2), true, "a"));
        history.note(id(2), false, "a");
        assert!(history.had(id(2), true, "a"));
        assert!(history.had(id(1), true, "a"));
    }

    #[test]
    fn original_arriving_after_its_duplicate_is_detected() {
        let mut history = Qos2History::default();
        assert!(!history.had(id(1), false, "a"));
        history.note(id(1), true, "a");
        assert!(history.had(id(1), false, "a"));
        assert!(!history.had(id(1), false, "b") && !history.had(id(2), false, "a"));
        for number in 2..2 + REPEATS_MAX as u128 {
            history.note(id(number), true, "a");
        }
        assert!(!history.had(id(1), false, "a"), "the oldest is forgotten first");
    }

    #[test]
    fn forgetting_a_session_clears_only_its_own_history() {
        let mut history = Qos2History::default();
        history.note(id(1), false, "a");
        history.note(id(1), false, "b");
        history.note(id(2), true, "a");
        assert!(history.had(id(1), true, "a"));
        history.forget("a");
        assert!(!history.had(id(1), true, "a") && !history.had(id(2), false, "a"));
        assert!(history.had(id(1), true, "b"));
        history.note(id(1), true, "a");
        assert!(history.had(id(1), true, "a") && history.had(id(1), false, "a"));
    }

    #[test]
    fn qos_2_history_stays_bounded_when_many_sessions_move_to_this_node() {
        let mut history = Qos2History::default();
        history.note(id(1), false, "a");
        for number in 0..=DELIVERIES_MAX {
            history.forget(&number.to_string());
        }
        assert!(history.begins.len() <= DELIVERIES_MAX / 2 + 1);
        assert!(!history.had(id(1), true, "a"), "after a reset it is duplicated, not lost");
        history.note(id(2), false, "a");
        assert!(history.had(id(2), true, "a"));
    }

    #[test]
    fn full_history_evicts_the_oldest_delivery() {
        let mut history = Qos2History::default();
        for number in 0..=DELIVERIES_MAX as u128 {
            history.note(id(number), false, "a");
        }
        assert!(!history.had(id(0), true, "a"));
        assert!(history.had(id(1), true, "a"));
    }
}
