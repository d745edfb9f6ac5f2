//! Queues the undelivered shared-subscription messages of ended sessions, and limits how many are
//! on their way to other group members. Those in the journal are read in portions, and are tried again
//! if a member may yet take them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use slab::Slab;
use spanmq_clock::Instant;
use spanmq_hash::HashMap;
use spanmq_session::Message;
use spanmq_topic::SharedFilter;

use crate::ports::Outcome;
use crate::session_store::{Leftover, LeftoverQueue};

/// Maximum number of an ended session's shared-subscription messages that may be on their way to
/// other group members at a time, counted per worker.
const WINDOW: usize = 128;
/// The size that the messages in memory may always reach, per worker.
const BASE_BYTES: usize = 256 << 20;
/// Maximum number of messages and bytes in one read from disk, which has at least one message.
const PORTION_MAX: (usize, u64) = (1_024, 1 << 20);
/// The pause before a stored message is tried again.
const PAUSE: Duration = Duration::from_secs(1);
/// How long stored messages wait for a member after a start, or after the last one took a message.
const MEMBER_WAIT: Duration = Duration::from_secs(60);

/// The place of a message in the journal.
pub(crate) struct Origin {
    pub(crate) owner: Arc<str>,
    pub(crate) seq: u64,
}

/// A message that is being passed on.
pub(crate) struct Passed {
    pub(crate) filter: Arc<SharedFilter>,
    pub(crate) message: Arc<Message>,
    pub(crate) origin: Option<Origin>,
}

/// What follows from the outcome of a message.
pub(crate) enum Fate {
    Ended(Passed),
    Retried,
}

struct Owner {
    /// The number of its messages that the journal still has.
    left: usize,
    last_taken: Option<Instant>,
    /// Keeps the home from ending.
    _count: Arc<()>,
}

type Portion<E> = (Arc<str>, Arc<SharedFilter>, E);
/// A message, and the group that it is for.
type ForGroup = (Arc<SharedFilter>, Arc<Message>);

#[derive(Default)]
pub(crate) struct Leftovers {
    owners: HashMap<Arc<str>, Owner>,
    /// The messages that are only on disk, by owner.
    stored: VecDeque<Portion<VecDeque<Leftover>>>,
    is_loading: bool,
    waiting: VecDeque<Passed>,
    /// The messages that were rerouted to other group members, and have no outcome yet.
    in_flight: Slab<Passed>,
    /// Stored messages that nobody has taken, each with the end of its pause.
    paused: VecDeque<(Instant, Passed)>,
    /// The weight of `waiting`, `in_flight` and `paused`.
    weight: usize,
    /// Until when a group without members may only seem so.
    members_expected_until: Option<Instant>,
}

impl Leftovers {
    /// Whether any message has left its place, and has no outcome yet.
    pub(crate) fn is_under_way(&self) -> bool {
        !self.waiting.is_empty() || !self.in_flight.is_empty() || self.is_loading
    }

    #[inline]
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.stored.is_empty() || !self.paused.is_empty()
    }

    /// Whether the messages in memory are beyond their base size.
    pub(crate) const fn is_large(&self) -> bool {
        self.weight >= BASE_BYTES
    }

    /// Notes that clean members may be away only because of a stop, a start or a lost quorum.
    pub(crate) fn expect_members(&mut self, now: Instant) {
        self.members_expected_until = Some(now + MEMBER_WAIT);
    }

    /// Queues the messages that the journal has under `owner`. `count` is held until they have all ended.
    pub(crate) fn push_stored(&mut self, owner: Arc<str>, queue: LeftoverQueue, count: Arc<()>) {
        let state = Owner { left: queue.entries.len(), last_taken: None, _count: count };
        self.owners.insert(owner.clone(), state);
        self.stored.push_back((owner, queue.filter, queue.entries.into()));
    }

    /// Notes that the first `count` messages of the newest owner need not be read.
    pub(crate) fn skip_newest(&mut self, count: usize) {
        self.stored.back_mut().into_iter().for_each(|it| drop(it.2.drain(..count)));
        self.stored.pop_back_if(|it| it.2.is_empty());
    }

    /// Notes that a message of `owner` has ended. Returns whether it was the last.
    pub(crate) fn end_stored(&mut self, owner: &str) -> bool {
        let Some(state) = self.owners.get_mut(owner) else { return false };
        state.left -= 1;
        state.left == 0 && self.owners.remove(owner).is_some()
    }

    /// Takes the next messages to read from disk, of about `bytes_max`. There are none during a read,
    /// or while memory holds that much.
    pub(crate) fn begin_load(&mut self, bytes_max: u64) -> Option<Portion<Vec<Leftover>>> {
        let (mut portion, mut bytes) = (Vec::new(), 0);
        let bytes_max = bytes_max.clamp(1, PORTION_MAX.1);
        if self.is_loading || self.weight as u64 >= bytes_max {
            return None;
        }
        let (owner, filter, entries) = self.stored.front_mut()?;
        while bytes < bytes_max
            && portion.len() < PORTION_MAX.0
            && let Some(entry) = entries.pop_front()
        {
            bytes += u64::from(entry.size);
            portion.push(entry);
        }
        let portion = (owner.clone(), filter.clone(), portion);
        self.stored.pop_front_if(|it| it.2.is_empty());
        self.is_loading = true;
        Some(portion)
    }

    pub(crate) const fn end_load(&mut self) {
        self.is_loading = false;
    }

    /// Queues a message for rerouting to another member of its shared group.
    pub(crate) fn push(&mut self, passed: Passed) {
        self.weight += passed.message.weight();
        self.waiting.push_back(passed);
    }

    /// Queues the messages whose pause is over.
    pub(crate) fn retry_due(&mut self, now: Instant) {
        while let Some((_, passed)) = self.paused.pop_front_if(|(until, _)| *until <= now) {
            self.waiting.push_back(passed);
        }
    }

    /// The number of messages that may be rerouted now without exceeding the in-flight limit.
    pub(crate) fn room(&self) -> usize {
        WINDOW.saturating_sub(self.in_flight.len())
    }

    /// Takes the next message to route. Its outcome goes with its index to [`Self::on_outcome`].
    pub(crate) fn pop(&mut self) -> Option<(u32, ForGroup)> {
        let passed = self.waiting.pop_front()?;
        let routed = (passed.filter.clone(), passed.message.clone());
        Some((self.in_flight.insert(passed) as u32, routed))
    }

    /// Records the outcome of a rerouted message.
    pub(crate) fn on_outcome(
        &mut self,
        now: Instant,
        index: u32,
        outcome: Outcome,
    ) -> Option<Fate> {
        let passed = self.in_flight.try_remove(index as usize)?;
        if let Some(owner) = passed.origin.as_ref().and_then(|it| self.owners.get_mut(&it.owner)) {
            if outcome == Outcome::Held {
                owner.last_taken = Some(now);
            }
            let until =
                self.members_expected_until.max(owner.last_taken.map(|at| at + MEMBER_WAIT));
            if !outcome.is_final() || outcome == Outcome::NoSubscribers && Some(now) < until {
                self.paused.push_back((now + PAUSE, passed));
                return Some(Fate::Retried);
            }
        }
        self.weight -= passed.message.weight();
        if self.waiting.is_empty() {
            self.waiting = VecDeque::new();
        }
        Some(Fate::Ended(passed))
    }
}

#[cfg(test)]
mod tests {
    use spanmq_session::MessageId;

    use super::*;
    use crate::ports::BUSY;
    use crate::worker::groups::sample;

    /// The owner `o` with three messages of 60 bytes.
    fn with_owner(count: &Arc<()>) -> Leftovers {
        let (mut leftovers, mut queue) = (Leftovers::default(), LeftoverQueue::new(sample().1));
        (0..3).for_each(|number| _ = queue.push(MessageId([number; 16]), 60));
        leftovers.push_stored("o".into(), queue, count.clone());
        leftovers
    }

    /// Routes a message, and returns whether it ends with this outcome.
    fn ends(of: &mut Leftovers, owner: Option<&str>, now: Instant, outcome: Outcome) -> bool {
        let (message, filter) = sample();
        let origin = owner.map(|it| Origin { owner: it.into(), seq: 0 });
        of.push(Passed { filter, message, origin });
        let (index, _) = of.pop().unwrap();
        assert_eq!((of.room(), of.is_under_way()), (WINDOW - 1, true));
        matches!(of.on_outcome(now, index, outcome), Some(Fate::Ended(_)))
    }

    #[test]
    fn stored_messages_are_read_in_order_and_only_as_earlier_ones_arrive() {
        let (now, mut leftovers) = (Instant::now(), with_owner(&Arc::default()));
        let next = |of: &mut Leftovers| {
            Vec::from_iter(of.begin_load(100).into_iter().flat_map(|it| it.2).map(|it| it.seq))
        };
        assert_eq!(next(&mut leftovers), [0, 1]);
        assert!(next(&mut leftovers).is_empty(), "one read at a time");
        leftovers.end_load();
        assert!(!ends(&mut leftovers, Some("o"), now, Outcome::Refused(BUSY)));
        leftovers.retry_due(now);
        assert!(next(&mut leftovers).is_empty() && !leftovers.is_under_way());
        leftovers.retry_due(now + PAUSE);
        let (index, _) = leftovers.pop().unwrap();
        leftovers.on_outcome(now, index, Outcome::Held);
        assert_eq!(next(&mut leftovers), [2]);
        assert!(!leftovers.has_waiting());
    }

    #[test]
    fn stored_message_waits_for_a_member_only_if_one_can_be_expected() {
        let (now, mut leftovers) = (Instant::now(), with_owner(&Arc::default()));
        let is_lost = |of: &mut Leftovers, at| ends(of, Some("o"), at, Outcome::NoSubscribers);
        assert!(is_lost(&mut leftovers, now), "the group has ended with its last member");
        leftovers.expect_members(now);
        assert!(!is_lost(&mut leftovers, now + PAUSE));
        assert!(ends(&mut leftovers, None, now, Outcome::NoSubscribers), "it is only in memory");
        let later = now + MEMBER_WAIT;
        assert!(is_lost(&mut leftovers, later));
        assert!(ends(&mut leftovers, Some("o"), later, Outcome::Held));
        assert!(!is_lost(&mut leftovers, later + PAUSE));
        assert!(is_lost(&mut leftovers, later + MEMBER_WAIT));
    }

    #[test]
    fn owner_keeps_its_home_until_its_last_message_has_ended() {
        let count = Arc::default();
        let mut leftovers = with_owner(&count);
        assert!(!leftovers.end_stored("o") && !leftovers.end_stored("o"));
        assert_eq!(Arc::strong_count(&count), 2);
        assert!(leftovers.end_stored("o"));
        assert_eq!(Arc::strong_count(&count), 1);
    }
}
