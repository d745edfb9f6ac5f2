//! Replicates the messages in link buffers by writing them to the home's journal.

use std::ops::RangeInclusive;

use super::home::HomeHandle;
use crate::session_store::{BufferId, LinkBatch, Records, StoreHandle};
use crate::worker::ask;

impl HomeHandle {
    /// Writes a batch of link buffer messages to the journal and waits until it is replicated.
    /// Returns false if replication is not confirmed.
    pub async fn keep_link_batch(&self, batch: LinkBatch) -> bool {
        let shared = self.shared();
        let Some(worker) = shared.workers.first() else { return false };
        match ask(worker, move |worker| worker.store.journal_link_batch(batch)).await {
            Some(stored) => stored.await == Ok(true),
            None => false,
        }
    }

    /// The link buffers that have batches of messages in the journal. Each comes with the record
    /// number, in the buffer, at which its oldest batch ends.
    #[must_use]
    pub fn link_buffers(&self) -> Vec<(BufferId, u64)> {
        self.shared().store.as_ref().map(StoreHandle::link_buffers).unwrap_or_default()
    }

    /// Loads from the journal, in order, a link buffer's next batches of messages that end after
    /// the record number `after`.
    pub async fn link_batches(&self, buffer: &BufferId, after: u64) -> Vec<LinkBatch> {
        match &self.shared().store {
            Some(store) => store.load_link_batches(buffer.run, after).await,
            None => Vec::new(),
        }
    }

    /// Records in the journal that a link buffer no longer needs the batches of messages that end
    /// at a record number in `ends`.
    pub fn release_link_batches(&self, buffer: &BufferId, ends: RangeInclusive<u64>) {
        if let Some(store) = &self.shared().store {
            let mut records = Records::default();
            records.link_done(buffer.run, ends);
            store.note(records);
        }
    }
}
