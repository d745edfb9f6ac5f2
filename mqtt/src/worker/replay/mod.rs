//! Replays retained messages to new subscriptions, at the client's pace and in order with live
//! messages.
//!
//! A worker has one [`Replayer`], and each session with work left has its [`Replays`]. They decide
//! what to send; the worker delivers it, sets timers and reads from disk (`retained`).

mod corrections;
mod order;
mod pending;
mod successors;
mod young;

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_session::{Message, Session};
use spanmq_state::{Millis, Stamp, Timing};
use spanmq_topic::{Charset, TopicFilter, TopicName};
use tokio::sync::mpsc;

use self::corrections::Quota;
use self::order::RecentValues;
use self::pending::Context;
use self::young::{Young, YoungSubscriptions};
use super::mail::SlotKey;
use crate::ports::{RetainedSource, StoredWrite};

pub(super) use corrections::{Corrections, REMEMBERED_FOR};
pub(super) use order::needs_correction;
pub(super) use pending::{Actions, DiskRead, Next, Replays, deletion, read};

/// The state that the replays of one worker share.
pub(super) struct Replayer {
    source: Arc<dyn RetainedSource>,
    charset: Charset,
    recent: RecentValues,
    young: YoungSubscriptions,
    corrections: Quota,
    subscribes: u64,
}

impl Replayer {
    pub(super) fn new(source: Arc<dyn RetainedSource>, charset: Charset) -> Self {
        let (recent, young, corrections) = Default::default();
        Self { source, charset, recent, young, corrections, subscribes: 0 }
    }

    /// Allocates the sequence number of a SUBSCRIBE, which identifies its replays.
    pub(super) fn next_subscribe(&mut self) -> u64 {
        self.subscribes += 1;
        self.subscribes
    }

    /// Starts the replays of the SUBSCRIBE with this sequence number, whose SUBACK is sent at `now`.
    /// While `fetching` is open, its retained messages may still come from a remote.
    pub(super) fn release(
        &mut self,
        (now, granted_ms): (Instant, Millis),
        (key, replays): (SlotKey, &mut Replays),
        subscribe: u64,
        fetching: Option<mpsc::Receiver<()>>,
    ) {
        // Ask before the store is read, so that a fetch that ends in between is covered by either.
        let fetching = fetching.filter(|it| !it.is_closed()).map(Arc::new);
        let applied = self.source.watch_writes(granted_ms);
        for (filter, since) in replays.release(subscribe, applied) {
            let young = Young { key, filter, since, granted_ms, applied };
            fetching.iter().for_each(|it| self.young.owe(young.clone(), it.clone()));
            self.young.add(now, young);
        }
    }

    /// Whether a live retained message is delivered to this worker's non-shared subscriptions.
    pub(super) fn admit(
        &mut self,
        now: (Instant, Millis),
        message: &Message,
        stamp: (Stamp, Timing),
    ) -> bool {
        self.recent.admit(now, message, stamp, || self.source.stamp(&message.topic))
    }

    /// The last retained message on `topic` that was delivered live, unless that is long ago.
    pub(super) fn last_delivered(&self, topic: &str) -> Option<Stamp> {
        self.recent.last(topic)
    }

    /// See [`RecentValues::doubt_link`].
    pub(super) fn doubt_link(&mut self, now: Instant, topic: &TopicName, stamp: Stamp) {
        self.recent.doubt_link(now, topic, stamp, self.source.stamp(topic));
    }

    /// Notes that a session comes from another worker or node. Live messages that are older than
    /// this moment are compared with the store afterwards.
    pub(super) fn note_arrival(&mut self) {
        self.recent.note_arrival(self.source.clock().now_ms);
    }

    /// Remembers a retained message that is delivered without [`Self::admit`].
    pub(super) fn note_live(&mut self, now: Instant, message: &Message, stamp: Stamp) {
        self.recent.note(now, message, stamp);
    }

    /// See [`RecentValues::note_no_subscriber`].
    pub(super) fn note_no_subscriber(&mut self, topic: &str) {
        self.recent.note_no_subscriber(topic);
    }

    /// Whether a session may add one more entry to its [`Corrections`].
    pub(super) fn may_remember_correction(&mut self, now: Instant) -> bool {
        self.corrections.take(now)
    }

    /// Handles a write that this node has stored. Returns the subscriptions that may have missed it.
    pub(super) fn on_stored(&mut self, now: Instant, write: &StoredWrite) -> Vec<Young> {
        if write.is_contested {
            self.recent.contested(now, &write.topic);
        }
        let mut missing = Vec::new();
        self.young.missing(write, |it| {
            let has_it = self.recent.has_delivered(&write.topic, write.at_ms, it.since);
            missing.extend((!has_it).then(|| it.clone()));
        });
        missing
    }

    /// See [`RecentValues::doubt_until_stored`].
    pub(super) fn doubt_until_stored(
        &mut self,
        now: Instant,
        topic: &TopicName,
        late: Stamp,
        stored: Option<Stamp>,
    ) -> bool {
        self.recent.doubt_until_stored(now, topic, late, stored)
    }

    /// See [`RecentValues::make_doubts_due`].
    pub(super) fn make_doubts_due(&mut self, now: Instant) {
        self.recent.make_doubts_due(now);
    }

    /// Takes the topics whose last delivery must now be compared with the store.
    pub(super) fn due_doubts(&mut self, now: Instant) -> Vec<(TopicName, Stamp)> {
        self.recent.due_doubts(now, |topic| self.source.stamp(topic))
    }

    /// Forgets the deliveries and subscriptions with which the store has caught up.
    pub(super) fn expire(&mut self, now: Instant, exists: impl Fn(SlotKey, &TopicFilter) -> bool) {
        self.recent.expire(now);
        self.young.expire(now, exists);
    }

    /// Bundles the time, session and retained-message state that a session's [`Replays`] read.
    pub(super) fn context<'a>(&'a self, now: Instant, session: &'a Session) -> Context<'a> {
        let (recent, source) = (&self.recent, &*self.source);
        Context { now, date_ms: Default::default(), session, recent, source, charset: self.charset }
    }
}
