//! Which sessions of this worker have had which QoS 2 message.
//!
//! A QoS 2 PUBLISH that was routed and then refused (a link or a peer could not hold it) is sent
//! again by a client that was not told, and keeps its id ([`Message::repeated`]). What follows a
//! session from its former node may have come here on the straight way. Sessions that took it the
//! first time may have delivered it long since, so the worker remembers.
//!
//! [`Message::repeated`]: spanmq_session::Message::repeated

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};

use spanmq_session::MessageId;

/// QoS 2 deliveries that a worker remembers: 24 bytes each, 1.5 MiB in all.
const DELIVERIES_MAX: usize = 65_536;
/// Deliveries of repeats that a worker remembers besides: what they repeat may come behind them, as
/// it came another way.
const REPEATS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(crate) struct Qos2History {
    /// Of each client id only a hash: that of another client would pass for it once in 2⁶⁴.
    names: RandomState,
    deliveries: VecDeque<(MessageId, u64)>,
    /// Number of the first of them.
    first: u64,
    /// Of sessions that have come from elsewhere since: the number at which their deliveries begin.
    begins: HashMap<u64, u64>,
    /// The last repeat that was asked about, and who had it: it is asked for each session.
    asked: Option<(MessageId, HashSet<u64>)>,
    /// With the number of the delivery.
    repeats: HashMap<(MessageId, u64), u64>,
    repeats_in_order: VecDeque<(MessageId, u64)>,
}

impl Qos2History {
    pub(crate) fn note(&mut self, message: MessageId, repeated: bool, client_id: &str) {
        let session = self.names.hash_one(client_id);
        let next = self.next();
        if repeated && self.repeats.insert((message, session), next).is_none() {
            self.repeats_in_order.push_back((message, session));
            if self.repeats_in_order.len() > REPEATS_MAX
                && let Some(oldest) = self.repeats_in_order.pop_front()
            {
                self.repeats.remove(&oldest);
            }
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

    /// Whether the session has had the message, which may be a repeat, or be repeated.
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

    /// The session comes from elsewhere: what an earlier copy had here, this one may lack.
    pub(crate) fn forget(&mut self, client_id: &str) {
        let session = self.names.hash_one(client_id);
        if let Some((_, had)) = &mut self.asked {
            had.remove(&session);
        }
        if self.begins.len() >= DELIVERIES_MAX {
            let first = self.first;
            self.begins.retain(|_, begin| *begin > first);
            // More sessions came than messages went: a repeat too many is better than a message too few.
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
    fn who_had_a_message_is_known_also_after_it_was_asked() {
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
    fn what_comes_behind_its_own_repeat_is_known_too() {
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
    fn what_an_earlier_copy_of_a_session_had_is_not_what_the_present_one_has() {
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
    fn sessions_that_come_without_end_take_no_memory_without_end() {
        let mut history = Qos2History::default();
        history.note(id(1), false, "a");
        for number in 0..=DELIVERIES_MAX {
            history.forget(&number.to_string());
        }
        assert!(history.begins.len() <= DELIVERIES_MAX / 2 + 1);
        assert!(!history.had(id(1), true, "a"), "so it would be given again, not lost");
        history.note(id(2), false, "a");
        assert!(history.had(id(2), true, "a"));
    }

    #[test]
    fn the_oldest_is_forgotten_first() {
        let mut history = Qos2History::default();
        for number in 0..=DELIVERIES_MAX as u128 {
            history.note(id(number), false, "a");
        }
        assert!(!history.had(id(0), true, "a"));
        assert!(history.had(id(1), true, "a"));
    }
}
