//! Gives a message to the non-shared subscriptions of one home, and makes sure that each subscriber's
//! last retained value is the newest (decision 48).

use std::sync::Arc;

use spanmq_session::{MatchedOptions, Message};
use spanmq_state::CONCURRENT_MS;
use spanmq_topic::Subscription;
use spanmq_trace::Cause;

use super::{Partition, Partitions};
use crate::ports::StoredWrite;
use crate::worker::context::WorkerCx;
use crate::worker::handlers::delivery;
use crate::worker::replay::needs_correction;
use crate::worker::timers::Due;
use crate::worker::trace;

/// The slots whose subscriptions match a message, with their options.
pub(super) type Matches = Vec<(u32, MatchedOptions)>;

/// If a message matches at least this many of a worker's sessions and other threads also hold it,
/// the worker clones it. Otherwise the threads would contend on its reference count for every
/// session.
const COPIED_FROM: usize = 8;

impl Partition {
    /// Routes the message to the home's subscribers on all workers. Returns whether there are any.
    #[inline]
    pub(crate) fn route(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) -> bool {
        let workers = self.workers_for(worker, &message.topic);
        self.route_to(worker, workers, message, ticket)
    }

    /// Bit mask of the workers that may have subscriptions that match `topic`.
    #[inline]
    pub(crate) fn workers_for(&mut self, worker: &WorkerCx, topic: &str) -> u64 {
        if worker.shared.workers.len() == 1 { 1 << worker.id } else { self.cx.view.workers(topic) }
    }

    /// Like [`Self::route`], for the result of [`Self::workers_for`].
    pub(crate) fn route_to(
        &mut self,
        worker: &mut WorkerCx,
        workers: u64,
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) -> bool {
        let own = 1u64 << worker.id;
        let is_matched = workers & own != 0 && self.deliver(worker, message, ticket);
        let mut others = workers & !own;
        while others != 0 {
            worker.deliver_to((others.trailing_zeros() as u16, self.cx.key), message, None, ticket);
            others &= others - 1;
        }
        is_matched || workers & !own != 0
    }

    /// Returns the partition's sessions whose subscriptions match the message. The caller must put the
    /// list back into `worker.scratch.matches`, so that its memory is reused.
    #[inline(always)] // Keeps the result in registers.
    pub(crate) fn matches(&mut self, worker: &mut WorkerCx, message: &Message) -> Matches {
        let mut matches = std::mem::take(&mut worker.scratch.matches);
        matches.clear();
        let is_own = |index| {
            let slot = self.slots.at_index(index).map(|(_, slot)| slot);
            let own = slot.filter(|it| *it.session.client_id() == message.from);
            if spanmq_trace::is_on() {
                own.iter().for_each(|it| trace::not_sent(message, &it.client, Cause::NoLocal));
            }
            own.is_some()
        };
        self.cx.table.matches(message, is_own, &mut matches);
        matches
    }

    /// Delivers the message to all its [`Self::matches`]. Returns whether it has gone to any.
    pub(crate) fn deliver(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) -> bool {
        let matches = self.matches(worker, message);
        let copied = (matches.len() >= COPIED_FROM && Arc::strong_count(message) > 1)
            .then(|| Arc::new(Message::clone(message)));
        let is_delivered =
            self.deliver_live(worker, &matches, copied.as_ref().unwrap_or(message), ticket);
        worker.scratch.matches = matches;
        is_delivered
    }

    /// Delivers the message to `matches`, unless it is a retained one that must yield to a newer value.
    #[inline]
    pub(crate) fn deliver_live(
        &mut self,
        worker: &mut WorkerCx,
        matches: &Matches,
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) -> bool {
        if matches.is_empty() {
            return false;
        }
        if message.retain {
            return self.deliver_retained(worker, matches, message, ticket);
        }
        // A link clears the retain flag of a value that has waited and may be outdated.
        let has_waited =
            || message.timestamp_ms.saturating_add(CONCURRENT_MS) < worker.dating.now_ms();
        if message.origin.link().is_some() && has_waited() {
            self.doubt_if_roaming(worker, matches, message);
        }
        self.deliver_to_all(worker, matches, message, ticket);
        true
    }

    #[inline]
    fn deliver_to_all(
        &mut self,
        worker: &mut WorkerCx,
        matches: &Matches,
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) {
        for (index, options) in matches {
            if let Some(mut cx) = self.at_index(worker, *index) {
                delivery::deliver(&mut cx, message, options, ticket);
            }
        }
    }

    #[inline(never)]
    fn deliver_retained(
        &mut self,
        worker: &mut WorkerCx,
        matches: &Matches,
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) -> bool {
        let (stamp, now_ms) = (worker.stamp_of(message, 0), worker.read_clock());
        if !self.cx.replayer.admit((worker.now, now_ms), message, stamp) {
            for (index, _) in matches.iter().filter(|_| spanmq_trace::is_on()) {
                if let Some((_, slot)) = self.slots.at_index(*index) {
                    trace::not_sent(message, &slot.client, Cause::Superseded);
                }
            }
            return false;
        }
        if message.origin.link().is_some() {
            self.doubt_if_roaming(worker, matches, message);
        }
        self.deliver_to_all(worker, matches, message, ticket);
        true
    }

    /// Compares a message from a link with the store, if its client may change region. The link cannot
    /// repeat a newer value that the client has written here or in a third region.
    #[inline(never)]
    fn doubt_if_roaming(&mut self, worker: &mut WorkerCx, matches: &Matches, message: &Message) {
        if !worker.shared.ports.link_out.regions().selects(&message.from) {
            return;
        }
        let (stamp, _) = worker.stamp_of(message, 0);
        self.cx.replayer.doubt_link(worker.now, &message.topic, stamp);
        // An earlier correction is no longer the last value, so it must not prevent the next one. For a
        // retained message, its delivery sees to that.
        for (index, _) in matches.iter().filter(|_| !message.retain) {
            let cx = self.at_index(worker, *index);
            if let Some(corrections) = cx.and_then(|cx| cx.slot.corrections.as_mut()) {
                corrections.take(&message.topic);
            }
        }
    }

    /// Delivers a `$SYS` value to the subscribers whose client is connected to `node`, or to all.
    pub(crate) fn deliver_sys(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        node: Option<&Arc<str>>,
    ) {
        let mut matches = self.matches(worker, message);
        if !matches.is_empty() && message.retain {
            self.cx.replayer.note_live(worker.now, message, Default::default());
        }
        matches.retain(|(index, _)| {
            node.is_none()
                || self.slots.at_index(*index).is_some_and(|(_, it)| it.node.as_ref() == node)
        });
        self.deliver_to_all(worker, &matches, message, None);
        worker.scratch.matches = matches;
    }

    /// Handles a retained write that this node has stored, and that a subscriber may lack.
    fn on_stored_write(&mut self, worker: &mut WorkerCx, write: &StoredWrite) {
        let sessions_move = worker.shared.workers.len() > 1;
        if write.is_contested && sessions_move && !self.cx.table.has_plain_match(&write.topic) {
            self.cx.replayer.note_no_subscriber(&write.topic);
        }
        for young in self.cx.replayer.on_stored(worker.now, write) {
            let Some(slot) = self.slots.get_mut(young.key) else { continue };
            let subscription = Subscription::Plain(young.filter.clone());
            let Some(&options) = slot.session.subscription(&subscription) else { continue };
            if slot.is_suspended(&subscription) {
                continue;
            }
            if slot.replays.get_or_insert_default().add_missed(&write.topic, options, &young) {
                worker.timers.add(worker.now, young.key, Due::Replay);
            }
        }
    }

    /// See `Replayer::expire`.
    pub(crate) fn expire_replays(&mut self, now: spanmq_clock::Instant) {
        self.cx.replayer.expire(now, |key, filter| {
            let subscription = Subscription::Plain(filter.clone());
            self.slots.get(key).is_some_and(|it| it.session.subscription(&subscription).is_some())
        });
    }

    /// Sends the corrections that are due.
    pub(crate) fn correct_in_time(&mut self, worker: &mut WorkerCx) {
        #[cfg(feature = "testing")]
        fail::fail_point!("retained::corrections", |_| ());
        self.correct_last_values(worker);
    }

    /// Sends all corrections at once. Call it before sessions leave this worker, because their next
    /// worker does not know what they have got last.
    pub(crate) fn correct_before_move(&mut self, worker: &mut WorkerCx) {
        self.cx.replayer.make_doubts_due(worker.now);
        self.correct_last_values(worker);
    }

    /// Sends the stored value again for each topic whose subscribers have got an older one last.
    fn correct_last_values(&mut self, worker: &mut WorkerCx) {
        for (topic, last) in self.cx.replayer.due_doubts(worker.now) {
            let stored = worker.shared.ports.retained.stamp(&topic);
            let Some(stamp) = stored.filter(|it| needs_correction(&last, it)) else { continue };
            let Some((message, live_id)) = worker.stored_value(topic, stamp.at_ms) else {
                continue;
            };
            self.cx.replayer.note_live(worker.now, &message, stamp);
            let matches = self.matches(worker, &message);
            for (index, options) in &matches {
                if let Some(mut cx) = self.at_index(worker, *index) {
                    delivery::correct(&mut cx, &message, live_id, options);
                }
            }
            worker.scratch.matches = matches;
        }
    }
}

impl Partitions {
    /// Handles retained writes that this node has stored, and that a subscriber may lack.
    pub(crate) fn on_stored_writes(&mut self, worker: &mut WorkerCx, writes: &[StoredWrite]) {
        for partition in self.iter_mut().filter(|it| it.cx.is_running) {
            writes.iter().for_each(|write| partition.on_stored_write(worker, write));
        }
    }
}
