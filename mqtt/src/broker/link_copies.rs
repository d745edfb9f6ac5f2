//! Replicates the messages in link buffers by writing them to the home's journal.

use std::ops::RangeInclusive;

use super::home::HomeHandle;
use crate::session_store::{BufferId, LinkBatch, Records};

impl HomeHandle {
    /// Writes a batch of link buffer messages to the journal and waits until it is replicated.
    /// Returns false if replication is not confirmed.
    pub async fn keep_link_batch(&self, batch: LinkBatch) -> bool {
        let home = self.home();
        // On the buffer's node, this worker also reads the mirrors' acknowledgements.
        let worker = home.shared.worker(batch.buffer.node);
        match home.ask_partition(worker, move |it| it.cx.store.journal_link_batch(batch)).await {
            Some(stored) => stored.await == Ok(true),
            None => false,
        }
    }

    /// The link buffers that have batches of messages in the journal. Each comes with the record
    /// number, in the buffer, at which its oldest batch ends.
    #[must_use]
    pub fn link_buffers(&self) -> Vec<(BufferId, u64)> {
        self.home().store.link_buffers()
    }

    /// Whether the journal has a batch of `buffer` that ends after the record number `after`.
    #[must_use]
    pub fn has_link_batches(&self, buffer: &BufferId, after: u64) -> bool {
        self.home().store.has_link_batches(buffer.run, after)
    }

    /// Loads from the journal, in order, a link buffer's next batches of messages that end after
    /// the record number `after`.
    pub async fn link_batches(&self, buffer: &BufferId, after: u64) -> Vec<LinkBatch> {
        self.home().store.load_link_batches(buffer.run, after).await
    }

    /// Records in the journal that a link buffer no longer needs the batches of messages that end
    /// at a record number in `ends`.
    pub fn release_link_batches(&self, buffer: &BufferId, ends: RangeInclusive<u64>) {
        let mut records = Records::default();
        records.link_done(buffer.run, ends);
        self.home().store.note(records);
    }

    /// Like [`Self::release_link_batches`], for exactly the batches with these ends.
    pub fn release_listed_link_batches(&self, buffer: &BufferId, ends: &[u64]) {
        let mut records = Records::default();
        ends.iter().for_each(|end| records.link_done(buffer.run, *end..=*end));
        self.home().store.note(records);
    }
}
