//! The state of one session's pending retained replays for its new subscriptions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::{HashMap, HashSet};
use spanmq_clock::Instant;
use spanmq_session::MatchedOptions;
use spanmq_state::Payload;
use spanmq_topic::{TopicFilter, TopicName};

use super::replay_order::{Ahead, Since};
use crate::ports::Retained;

/// Maximum number of times that a replay restarts because the session's queue overflowed during it.
pub(super) const RESTARTS_MAX: u8 = 2;
/// Replays allowed per session beyond twice its subscription count, before duplicates are merged.
const REPEATS_MAX: usize = 1_024;
/// Payload bytes that are read from disk at a time for one session, plus one payload.
const READ_BYTES: usize = 64 << 10;

/// The replay of retained messages for one filter of one SUBSCRIBE.
pub(super) struct Replay {
    /// Sequence number of the SUBSCRIBE that started this replay.
    pub(super) subscribe: u64,
    /// Whether the SUBACK has been sent, so that the replay may start.
    pub(super) is_due: bool,
    pub(super) filter: TopicFilter,
    pub(super) terms: Terms,
    /// Retained messages that were read but not yet sent.
    pub(super) waiting: BTreeMap<Arc<str>, Retained>,
    /// The cursor of the next page of retained messages, or `None` after the last page.
    pub(super) cursor: Option<usize>,
    /// Topics whose stored value was sent early, before a live message on the same topic.
    pub(super) early: HashSet<Arc<str>>,
    pub(super) restarts_left: u8,
}

/// The delivery options for the messages of a replay.
#[derive(Clone)]
pub(super) struct Terms {
    pub(super) options: MatchedOptions,
    pub(super) since: Since,
    pub(super) no_local: bool,
    /// Whether the subscription is new, rather than a replacement for the same filter.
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

    /// The payloads on disk among the next messages to send.
    pub(super) fn next_on_disk(&self) -> Vec<(Arc<str>, Payload)> {
        let mut bytes = 0;
        let next = self.waiting.values().take_while(|retained| {
            let fits = bytes < READ_BYTES;
            bytes += retained.message.len();
            fits
        });
        let on_disk = next.filter(|retained| retained.message.is_on_disk());
        on_disk.map(|retained| (retained.topic.clone(), retained.message.clone())).collect()
    }
}

/// How a session's replays get payloads that are on disk.
#[derive(Default, PartialEq)]
pub(super) enum DiskReads {
    /// They are read on another thread.
    #[default]
    Background,
    /// Such a read is under way, and the replays wait for it.
    Pending,
    /// The worker reads them itself, within its time budget: the replays are about to end.
    Blocking,
}

/// The pending retained replays of a session. Allocated only while it is not empty.
#[derive(Default)]
pub(super) struct Replays {
    /// The replays, ordered by the sequence number of their SUBSCRIBE.
    pub(super) queue: VecDeque<Replay>,
    /// Topics whose stored value is read again when the replay timer fires.
    pub(super) postponed: HashMap<TopicName, Terms>,
    pub(super) ahead: HashMap<TopicName, (Ahead, Instant)>,
    pub(super) has_timer: bool,
    /// Total number of entries in the `early` sets of all replays in `queue`.
    pub(super) early_count: usize,
    /// Whether the session's queue has overflowed during the replay at the front of `queue`.
    pub(super) has_lost: bool,
    pub(super) disk_reads: DiskReads,
}

impl Replays {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.postponed.is_empty() && self.ahead.is_empty()
    }

    pub(super) fn due(&self) -> Option<&Replay> {
        self.queue.front().filter(|replay| replay.is_due && self.disk_reads != DiskReads::Pending)
    }

    /// Puts bytes that were read from disk in place of their handles. The front replay may have
    /// changed meanwhile; bytes that it does not need are dropped.
    pub(super) fn on_read(&mut self, read: Vec<(Arc<str>, Bytes, Payload)>) {
        self.disk_reads = DiskReads::Background;
        let Some(replay) = self.queue.front_mut() else { return };
        for (topic, bytes, handle) in read {
            if let Some(next) = replay.waiting.get_mut(&topic).filter(|it| it.message.is(&handle)) {
                next.message = bytes.into();
            }
        }
    }

    /// Lets the replays of a SUBSCRIBE begin.
    pub(super) fn release(&mut self, subscribe: u64) {
        let first = self.queue.partition_point(|replay| replay.subscribe < subscribe);
        let own = self.queue.range_mut(first..).take_while(|replay| replay.subscribe == subscribe);
        own.for_each(|replay| replay.is_due = true);
    }

    /// Removes duplicate and unsubscribed replays if there are too many. This bounds the queue of a
    /// client that keeps subscribing without reading.
    pub(super) fn merge(&mut self, subscriptions: usize, is_wanted: impl Fn(&TopicFilter) -> bool) {
        if self.queue.len() <= 2 * subscriptions + REPEATS_MAX {
            return;
        }
        let last: HashMap<_, _> =
            self.queue.iter().map(|replay| (replay.filter.clone(), replay.subscribe)).collect();
        self.queue
            .retain(|it| last.get(&it.filter) == Some(&it.subscribe) && is_wanted(&it.filter));
    }

    /// Removes the finished replay at the front, or restarts it if messages may have been dropped.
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

    /// Requeues the postponed topics at the front, and removes the expired entries of `ahead`.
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
