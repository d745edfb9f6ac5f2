//! The retained messages that one session still has to get for its new subscriptions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use spanmq_clock::Instant;
use spanmq_session::MatchedOptions;
use spanmq_topic::{TopicFilter, TopicName};

use super::replay_order::{Ahead, Since};
use crate::ports::Retained;

/// A replay starts over this often if the session's queue has overflowed meanwhile.
pub(super) const RESTARTS_MAX: u8 = 2;
/// Replays that a session may have beyond one for each subscription. Then repeated ones are merged.
const REPEATS_MAX: usize = 1_024;

/// The retained messages for one filter of one SUBSCRIBE.
pub(super) struct Replay {
    /// Number of the SUBSCRIBE in its session.
    pub(super) subscribe: u64,
    /// Its SUBACK has left.
    pub(super) is_due: bool,
    pub(super) filter: TopicFilter,
    pub(super) terms: Terms,
    /// Read from the state, and not yet sent.
    pub(super) waiting: BTreeMap<Arc<str>, Retained>,
    /// Where the state is read next; `None` at its end.
    pub(super) cursor: Option<usize>,
    /// Topics that were handled out of turn, ahead of a live message.
    pub(super) early: HashSet<Arc<str>>,
    pub(super) restarts_left: u8,
}

/// How the values of a replay are sent.
#[derive(Clone)]
pub(super) struct Terms {
    pub(super) options: MatchedOptions,
    pub(super) since: Since,
    pub(super) no_local: bool,
    /// The session did not have the filter before.
    pub(super) is_new: bool,
}

impl Replay {
    pub(super) fn new(subscribe: u64, filter: TopicFilter, terms: Terms) -> Self {
        let (waiting, early, restarts_left) = (BTreeMap::new(), HashSet::new(), RESTARTS_MAX);
        Self {
            subscribe,
            is_due: false,
            filter,
            terms,
            waiting,
            cursor: Some(0),
            early,
            restarts_left,
        }
    }
}

/// Exists only while there is something in it.
#[derive(Default)]
pub(super) struct Replays {
    /// By the number of their SUBSCRIBE.
    pub(super) queue: VecDeque<Replay>,
    /// Values to be read again at the next timer.
    pub(super) postponed: HashMap<TopicName, Terms>,
    pub(super) ahead: HashMap<TopicName, (Ahead, Instant)>,
    pub(super) has_timer: bool,
    /// Entries in the sets `early` of the queue.
    pub(super) early_count: usize,
    /// The session's queue has overflowed during the first replay.
    pub(super) has_lost: bool,
}

impl Replays {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.postponed.is_empty() && self.ahead.is_empty()
    }

    pub(super) fn due(&self) -> Option<&Replay> {
        self.queue.front().filter(|replay| replay.is_due)
    }

    /// Lets the replays of a SUBSCRIBE begin.
    pub(super) fn release(&mut self, subscribe: u64) {
        let first = self.queue.partition_point(|replay| replay.subscribe < subscribe);
        let own = self.queue.range_mut(first..).take_while(|replay| replay.subscribe == subscribe);
        own.for_each(|replay| replay.is_due = true);
    }

    /// Bounds the queue of a client that subscribes again and again without reading.
    pub(super) fn merge(&mut self, subscriptions: usize, is_wanted: impl Fn(&TopicFilter) -> bool) {
        if self.queue.len() <= 2 * subscriptions + REPEATS_MAX {
            return;
        }
        let last: HashMap<_, _> =
            self.queue.iter().map(|replay| (replay.filter.clone(), replay.subscribe)).collect();
        self.queue
            .retain(|it| last.get(&it.filter) == Some(&it.subscribe) && is_wanted(&it.filter));
    }

    /// The first replay has sent its last value. It starts over if values may have been lost.
    pub(super) fn end_first(&mut self, now: Since) {
        let Some(ended) = self.queue.pop_front() else { return };
        self.early_count = self.early_count.saturating_sub(ended.early.len());
        if ended.restarts_left > 0 && std::mem::take(&mut self.has_lost) {
            let terms = Terms { since: now, is_new: false, ..ended.terms };
            let again = Replay::new(ended.subscribe, ended.filter, terms);
            self.queue.push_front(Replay {
                is_due: true,
                restarts_left: ended.restarts_left - 1,
                ..again
            });
        }
    }

    /// Puts the postponed values at the front of the queue, and forgets old entries of `ahead`.
    pub(super) fn on_timer(&mut self, now: Instant) {
        self.has_timer = false;
        self.ahead.retain(|_, (_, until)| now < *until);
        for (topic, terms) in self.postponed.drain() {
            let Ok(filter) = TopicFilter::new(topic.as_str()) else { continue };
            self.queue.push_front(Replay {
                is_due: true,
                restarts_left: 0,
                ..Replay::new(0, filter, terms)
            });
        }
    }
}
