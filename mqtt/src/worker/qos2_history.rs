//! Remembers recent QoS 2 deliveries to this worker's sessions, to filter duplicates.
//!
//! If a QoS 2 PUBLISH is routed and then refused (a link or peer could not hold it), a client that
//! is not notified sends it again, and it keeps its ID ([`Message::repeated`]). Likewise, a message
//! from an old queue may also have arrived directly. The session may have
//! completed the first delivery long before, so the worker keeps this history.
//!
//! [`Message::repeated`]: spanmq_session::Message::repeated

use std::collections::{HashSet, VecDeque};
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
    /// The resent message that was looked up last, and the sessions that already received it. This
    /// is cached because the same message is looked up once for every matching session.
    asked: Option<(MessageId, HashSet<u64>)>,
    /// Deliveries flagged as possible duplicates, by message and session.
    repeats: FifoMap<(MessageId, u64), (), REPEATS_MAX>,
    /// How often a duplicate has written its body to the store again.
    pub(super) bodies_rewritten: u64,
}

impl Qos2History {
    pub(crate) fn note(&mut self, message: MessageId, repeated: bool, client_id: &str) {
        let session = self.names.hash_one(client_id);
        if repeated {
            self.repeats.insert((message, session), ());
        }
        if self.deliveries.len() >= DELIVERIES_MAX {
            self.deliveries.pop_front();
        }
        self.deliveries.push_back((message, session));
        if let Some((asked, had)) = &mut self.asked
            && *asked == message
        {
            had.insert(session);
        }
    }

    /// Forgets that the session received these messages, because the store does not have them.
    pub(crate) fn forget(&mut self, messages: &HashSet<MessageId>, client_id: &str) {
        if !messages.is_empty() {
            let session = self.names.hash_one(client_id);
            self.deliveries.retain(|(id, to)| *to != session || !messages.contains(id));
            self.asked = None;
        }
    }

    /// Removes and returns the deliveries to a session that moves to another worker, oldest first.
    /// Each has the `repeated` flag for [`Self::note`].
    pub(crate) fn take(&mut self, client_id: &str) -> Vec<(MessageId, bool)> {
        let (session, mut taken) = (self.names.hash_one(client_id), Vec::new());
        self.deliveries.retain(|delivery @ (id, to)| {
            if *to == session {
                taken.push((*id, self.repeats.contains(delivery)));
            }
            *to != session
        });
        self.asked.take_if(|_| !taken.is_empty());
        taken
    }

    /// Whether the session already received this message. `repeated` marks it as a possible
    /// duplicate; an unmarked original can also arrive after its duplicate.
    pub(crate) fn had(&mut self, message: MessageId, repeated: bool, client_id: &str) -> bool {
        if !repeated && self.repeats.is_empty() {
            return false;
        }
        let session = self.names.hash_one(client_id);
        if !repeated {
            return self.repeats.get(&(message, session)).is_some();
        }
        let known = self.asked.as_ref().is_some_and(|(asked, _)| *asked == message);
        if !known {
            let of = self.deliveries.iter().filter(|(id, _)| *id == message);
            self.asked = Some((message, of.map(|(_, session)| *session).collect()));
        }
        self.asked.as_ref().is_some_and(|(_, had)| had.contains(&session))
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
    fn moving_session_takes_only_its_own_deliveries() {
        let mut history = Qos2History::default();
        for (number, repeated, client_id) in [(1, false, "a"), (1, false, "b"), (2, true, "a")] {
            history.note(id(number), repeated, client_id);
        }
        assert_eq!(history.take("a"), [(id(1), false), (id(2), true)]);
        assert!(history.take("a").is_empty() && history.had(id(1), true, "b"));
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
