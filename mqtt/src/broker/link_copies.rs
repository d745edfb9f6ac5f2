//! Replicates the messages in link buffers by writing them to the home's journal.

use std::ops::RangeInclusive;

use super::BrokerHandle;
use crate::session_store::{BufferId, LinkBatch, Records, StoreHandle};
use crate::worker::ask;

impl BrokerHandle {
    /// Writes a batch of link buffer messages to the journal and waits until it is replicated.
    /// Returns false if replication is not confirmed.
    pub async fn keep_link_batch(&self, batch: LinkBatch) -> bool {
        let shared = self.shared();
        let Some(worker) = shared.workers.first().filter(|_| shared.is_replicated()) else {
            return false;
        };
        match ask(worker, move |worker| worker.store.journal_link_batch(batch)).await {
            Some(stored) => stored.await == Ok(true),
            None => false,
        }
    }

    /// The link buffers that have batches in the journal, each with the end position of its oldest
    /// batch.
    #[must_use]
    pub fn link_buffers(&self) -> Vec<(BufferId, u64)> {
        self.shared().store.as_ref().map(StoreHandle::link_buffers).unwrap_or_default()
    }

    /// Loads, in order, the next batches of a buffer whose end position is greater than `after`.
    pub async fn link_batches(&self, buffer: &BufferId, after: u64) -> Vec<LinkBatch> {
        match &self.shared().store {
            Some(store) => store.load_link_batches(buffer.run, after).await,
            None => Vec::new(),
        }
    }

    /// Marks the batches whose end positions are in `ends` as no longer needed in the journal.
    pub fn release_link_batches(&self, buffer: &BufferId, ends: RangeInclusive<u64>) {
        if let Some(store) = &self.shared().store {
            let mut records = Records::default();
            records.link_done(buffer.run, ends);
            store.note(records);
        }
    }
}
