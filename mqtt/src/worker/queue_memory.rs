//! Decides when the queue of a persistent session leaves memory, and when it is read back from the
//! journal (docs/decisions/0051). The budgets are in [`crate::memory`].

use std::collections::VecDeque;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::Session;
use spanmq_topic::{Subscription, TopicFilter, TopicName};

use super::Worker;
use super::mail::HomeKey;
use super::mail::{Mail, SlotKey};
use super::slot::Slot;
use crate::memory::{Charge, MemoryGauge};
use crate::session_store::Loaded;

/// How long unacknowledged messages count against the budget for reads. Without this limit, a few
/// clients that do not acknowledge would stop the reads of all others.
const CHARGED_FOR: Duration = Duration::from_secs(1);

/// A worker's sessions whose queues are read back.
#[derive(Default)]
pub(super) struct QueueMemory {
    /// Sessions that wait for the budget for reads. One entry per session.
    waiting: VecDeque<SlotKey>,
    /// The reads of the last [`CHARGED_FOR`], with their times.
    reads: VecDeque<(Instant, SlotKey)>,
    /// Whether memory was high at the last [`Worker::relieve_memory`].
    was_high: bool,
}

impl Worker {
    fn memory(&self) -> &MemoryGauge {
        &self.shared.config.connections.memory_is_high
    }

    /// Charges the queue of an offline session to its budget, and unloads it if that is spent. Call
    /// it after the session's changes were passed to the store.
    pub(super) fn charge_offline(&mut self, key: SlotKey) {
        let budget = self.shared.config.connections.memory_is_high.offline();
        let Some(slot) = self.homes.slot_mut(key).filter(|it| it.conn.is_none()) else { return };
        let bytes = slot.session.inbox_bytes();
        if bytes == 0 {
            slot.memory.offline = None;
            return;
        }
        slot.memory.offline.get_or_insert_with(|| Charge::new(budget)).set(bytes);
        if budget.is_spent() {
            self.unload_when_stored(key);
        }
    }

    /// Near the high-water mark, unloads the queues of all offline sessions. Above it, also unloads
    /// those of connected clients, unless they are being drained from disk.
    pub(super) fn relieve_memory(&mut self) {
        let is_high = self.memory().is_high();
        if std::mem::replace(&mut self.queue_memory.was_high, is_high) && !is_high {
            // Resume the reads that waited for an acknowledgement.
            self.homes
                .keys(|it| it.session.in_flight() > 0)
                .into_iter()
                .for_each(|key| self.refill(key));
        }
        if !is_high && !self.memory().is_near() {
            return;
        }
        // A group member that disconnects passes on only the messages that are in memory.
        let is_member = |it: &Session| {
            it.subscriptions().any(|(filter, _)| matches!(filter, Subscription::Shared(_)))
        };
        let stays = |slot: &Slot| {
            slot.conn.is_some()
                && (!is_high || slot.memory.loaded.is_some() || is_member(&slot.session))
        };
        for key in self.homes.keys(|it| it.session.can_unload() && !stays(it)) {
            self.unload_when_stored(key);
        }
    }

    fn unload_when_stored(&mut self, key: SlotKey) {
        if let Some(partition) = self.homes.get_mut(key.home).filter(|it| it.store.is_enabled())
            && let Some(slot) = partition.slots.get_mut(key).filter(|it| it.session.can_unload())
            && !std::mem::replace(&mut slot.memory.is_unloading, true)
        {
            partition.unloading.push_back((partition.store.newest_batch(), key));
        }
    }

    /// Unloads a partition's queues that have reached the journal.
    pub(super) fn unload_stored(&mut self, home: HomeKey) {
        while let Some(it) = self.homes.get_mut(home)
            && let Some((_, key)) =
                it.unloading.pop_front_if(|(batch, _)| it.store.has_answered(*batch))
        {
            self.unload(key);
        }
    }

    /// Starts the reads for which the budget has room again. Called in every tick.
    pub(super) fn start_reads(&mut self) {
        // A worker without recent reads always gets one, or busier workers could starve it.
        while !self.queue_memory.waiting.is_empty()
            && (!self.memory().loaded().is_spent() || self.queue_memory.reads.is_empty())
            && let Some(key) = self.queue_memory.waiting.pop_front()
        {
            if let Some(slot) = self.homes.slot_mut(key) {
                slot.memory.is_waiting = false;
            }
            if self.wants_read(key) {
                self.read_back(key);
            }
        }
    }

    fn unload(&mut self, key: SlotKey) {
        let Some(slot) = self.homes.slot_mut(key) else { return };
        slot.memory.is_unloading = false;
        // After a failed write, memory may have the only copy.
        if slot.unsaved || !slot.journaled || !slot.session.can_unload() {
            return;
        }
        slot.session.unload();
        self.shared.metrics.queue_unloads.inc();
        if slot.conn.is_some() {
            self.refill(key);
        } else {
            self.charge_offline(key);
        }
    }

    /// Returns acknowledged messages to the budget, and reads more of a connected session's queue
    /// once the part in memory has drained.
    #[inline]
    pub(super) fn refill(&mut self, key: SlotKey) {
        let Some(slot) = self.homes.slot_mut(key) else { return };
        if let Some((charge, _)) = &mut slot.memory.loaded {
            charge.set(charge.bytes().min(slot.session.held_bytes()));
            if charge.bytes() == 0 {
                slot.memory.loaded = None;
            }
        }
        if slot.session.spilled_messages() == 0 || slot.memory.is_waiting || !self.wants_read(key) {
            return;
        }
        if self.queue_memory.waiting.is_empty() && !self.memory().loaded().is_spent() {
            self.read_back(key);
        } else if let Some(slot) = self.homes.slot_mut(key) {
            slot.memory.is_waiting = true;
            self.queue_memory.waiting.push_back(key);
            self.shared.metrics.queue_reads_delayed.inc();
        }
    }

    fn wants_read(&self, key: SlotKey) -> bool {
        let Some(slot) = self.homes.slot(key).filter(|it| it.conn.is_some()) else { return false };
        // Above the high-water mark, only an acknowledgement makes room for the next message.
        let is_paced = self.memory().is_high() && slot.session.in_flight() > 0;
        self.homes.get(key.home).is_some_and(|it| it.store.is_enabled())
            && !is_paced
            && slot.session.wants_refill(self.memory().read_bytes())
    }

    fn read_back(&mut self, key: SlotKey) {
        let memory = &self.shared.config.connections.memory_is_high;
        let mailbox = self.mailbox().clone();
        let Some(partition) = self.homes.get_mut(key.home) else { return };
        let Some(slot) = partition.slots.get_mut(key) else { return };
        let mut ids = Vec::new();
        let bytes = slot.session.refill(memory.read_bytes(), &mut ids);
        let earlier = slot.memory.loaded.take().map(|(charge, _)| charge);
        let mut charge = earlier.unwrap_or_else(|| Charge::new(memory.loaded()));
        charge.set(charge.bytes() + bytes);
        slot.memory.loaded = Some((charge, self.now));
        self.queue_memory.reads.push_back((self.now, key));
        let rewritten = partition.qos2_history.bodies_rewritten;
        partition.store.load(ids, move |messages| {
            mailbox.send(Mail::Task(Box::new(move |it| it.on_loaded(key, messages, rewritten))));
        });
    }

    /// Ends the charges of sessions that have not read for [`CHARGED_FOR`]. A read that the store
    /// has not answered stays charged, or a slow disk would collect reads without limit.
    pub(super) fn end_old_charges(&mut self) {
        let (now, reads) = (self.now, &mut self.queue_memory.reads);
        while let Some((at, key)) = reads.pop_front_if(|(at, _)| *at + CHARGED_FOR <= now) {
            let Some(slot) = self.homes.slot_mut(key) else { continue };
            let is_loading = slot.session.is_loading();
            match &mut slot.memory.loaded {
                Some((_, since)) if *since == at && is_loading => {
                    *since = now;
                    reads.push_back((now, key));
                }
                loaded => drop(loaded.take_if(|(_, since)| *since == at)),
            }
        }
    }

    /// Gives a session the messages that it has requested. One that the store lacks is dropped, so
    /// its sender's retry must not count as a duplicate.
    fn on_loaded(&mut self, key: SlotKey, mut messages: Loaded, rewritten_before: u64) {
        let Some(partition) = self.homes.get_mut(key.home) else { return };
        let Some(slot) = partition.slots.get_mut(key) else { return };
        if partition.qos2_history.bodies_rewritten != rewritten_before {
            // That retry may have come during the load. The session requests the rest again.
            messages.truncate(messages.iter().take_while(|(_, body)| body.is_some()).count());
        }
        let lost = messages.iter().filter(|(_, body)| body.is_none()).map(|(id, _)| *id).collect();
        partition.qos2_history.forget(&lost, slot.session.client_id());
        slot.session.loaded(messages, &mut self.scratch.ops);
        self.journal(key);
        self.mark_dirty(key);
        self.charge_offline(key);
    }

    /// Whether a publish is refused because memory is high. Deleting a retained message frees some.
    #[inline]
    pub(super) fn lacks_memory_for(&self, topic: &TopicName, is_deletion: bool) -> bool {
        self.memory().is_high() && !(is_deletion && self.may_be_retained(topic))
    }

    #[cold]
    fn may_be_retained(&self, topic: &TopicName) -> bool {
        topic.as_str().parse::<TopicFilter>().is_ok_and(|filter| {
            self.shared.ports.retained.page(&filter, 0, 1).is_none_or(|page| !page.0.is_empty())
        })
    }
}
