//! Chooses the sessions whose queues leave memory or are read back next (decision 51).

use std::time::Duration;

use spanmq_session::Session;
use spanmq_topic::Subscription;

use super::Partitions;
use crate::worker::context::WorkerCx;
use crate::worker::handlers::memory;
use crate::worker::slot::Slot;

/// How long unacknowledged messages count against the budget for reads. Without this limit, a few
/// clients that do not acknowledge would stop the reads of all others.
const CHARGED_FOR: Duration = Duration::from_secs(1);

impl Partitions {
    /// Near the high-water mark, unloads the queues of all offline sessions. Above it, also unloads
    /// those of connected clients, unless they are being drained from disk.
    pub(crate) fn relieve_memory(&mut self, worker: &mut WorkerCx) {
        let is_high = worker.memory().is_high();
        if std::mem::replace(&mut worker.reads.was_high, is_high) && !is_high {
            // Resume the reads that waited for an acknowledgement.
            self.keys(|it| it.session.in_flight() > 0)
                .into_iter()
                .for_each(|key| _ = self.handle(worker, key, memory::refill));
        }
        if !is_high && !worker.memory().is_near() {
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
        for key in self.keys(|it| it.session.can_unload() && !stays(it)) {
            self.handle(worker, key, memory::unload_when_stored);
        }
    }

    /// Unloads the queues that have reached the journal. Called in every tick.
    #[inline]
    pub(crate) fn unload_stored(&mut self, worker: &mut WorkerCx) {
        self.for_listed_partitions(|it| {
            while let Some((_, key)) =
                it.cx.unloading.pop_front_if(|(batch, _)| it.cx.store.has_answered(*batch))
            {
                it.at(worker, key).iter_mut().for_each(memory::unload);
            }
        });
    }

    /// Starts the reads for which the budget has room again. Called in every tick.
    #[inline]
    pub(crate) fn start_reads(&mut self, worker: &mut WorkerCx) {
        // A worker without recent reads always gets one, or busier workers could starve it.
        while !worker.reads.waiting.is_empty()
            && (!worker.memory().loaded().is_spent() || worker.reads.recent.is_empty())
            && let Some(key) = worker.reads.waiting.pop_front()
        {
            self.handle(worker, key, memory::end_wait);
        }
    }

    /// Ends the charges of sessions that have not read for [`CHARGED_FOR`]. A read that the store
    /// has not answered stays charged, or a slow disk would collect reads without limit. A disk that fails
    /// reads is exempt, because its sessions would keep the budget from all others.
    pub(crate) fn end_old_charges(&mut self, worker: &mut WorkerCx) {
        let (now, reads) = (worker.now, &mut worker.reads.recent);
        while let Some((at, key)) = reads.pop_front_if(|(at, _)| *at + CHARGED_FOR <= now) {
            let is_stuck = self.get(key.home).is_some_and(|it| it.cx.shared.store.is_unreadable());
            let Some(slot) = self.slot_mut(key) else { continue };
            let is_loading = slot.session.is_loading() && !is_stuck;
            match &mut slot.memory.loaded {
                Some((_, since)) if *since == at && is_loading => {
                    *since = now;
                    reads.push_back((now, key));
                }
                loaded => drop(loaded.take_if(|(_, since)| *since == at)),
            }
        }
    }
}
