//! The journal of a home as a safe place for what waits in link buffers.

use std::ops::RangeInclusive;

use super::BrokerHandle;
use crate::session_store::{BufferId, LinkBatch, Records, StoreHandle};
use crate::worker::ask;

impl BrokerHandle {
    /// Writes a batch into the journal, and waits until its copies have it. False: they may not.
    pub async fn keep_link_batch(&self, batch: LinkBatch) -> bool {
        let shared = self.shared();
        let Some(worker) = shared.workers.first().filter(|_| shared.is_replicated()) else {
            return false;
        };
        match ask(worker, move |worker| worker.keep_link_batch(batch)).await {
            Some(stored) => stored.await == Ok(true),
            None => false,
        }
    }

    /// The buffers that the journal has batches of, each with the end of its oldest.
    #[must_use]
    pub fn link_buffers(&self) -> Vec<(BufferId, u64)> {
        self.shared().store.as_ref().map(StoreHandle::link_buffers).unwrap_or_default()
    }

    /// The next batches of a buffer that end behind `after`, in order.
    pub async fn link_batches(&self, buffer: &BufferId, after: u64) -> Vec<LinkBatch> {
        match &self.shared().store {
            Some(store) => store.load_link_batches(buffer.run, after).await,
            None => Vec::new(),
        }
    }

    /// The batches with these ends are not needed any more.
    pub fn release_link_batches(&self, buffer: &BufferId, ends: RangeInclusive<u64>) {
        if let Some(store) = &self.shared().store {
            let mut records = Records::default();
            records.link_done(buffer.run, ends);
            store.note(records);
        }
    }
}
