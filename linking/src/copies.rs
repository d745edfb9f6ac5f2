//! The interface for replicating link buffers to other nodes. The replication itself is implemented
//! outside this crate.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::Linking;
use crate::buffer::{BufferProgress, CopiedBatch};

/// Replicates on-disk buffer records, so that they survive the loss of this node. Neither method
/// may block.
pub trait BufferCopies: Send + Sync {
    /// Whether buffer replication is currently enabled in the cluster.
    fn are_wanted(&self) -> bool;

    /// Replicates the batches, each paired with its link's name. Calls `done` with true on success.
    fn keep(&self, batches: Vec<(Arc<str>, CopiedBatch)>, done: Box<dyn FnOnce(bool) + Send>);
}

impl Linking {
    /// Enables buffer replication: publishers are acknowledged only once `copies` has their
    /// messages.
    pub fn copy_buffers_with(&self, copies: Box<dyn BufferCopies>) {
        self.registry.copies.get_or_init(|| copies);
    }

    /// Returns the send progress of one log of a link's buffer, or `None` if the buffer is not
    /// open. May block on disk I/O.
    #[must_use]
    pub fn buffer_progress(&self, link: &str, log: Option<&str>) -> Option<BufferProgress> {
        let was_dropped = self.registry.dropped.lock().contains(link);
        let buffer = self.registry.get(link)?.buffer.read().clone()?;
        Some(buffer.lock().progress(log, was_dropped))
    }

    /// Appends to the link's buffer the message batches that were recovered from another node's
    /// lost buffer. Returns the appended records, which the caller must replicate to other nodes
    /// again, or `None` if the caller should retry later. May block on disk I/O.
    #[must_use]
    pub fn adopt(
        &self,
        link: &str,
        log: Option<&str>,
        batches: Vec<Bytes>,
    ) -> Option<Vec<CopiedBatch>> {
        let (state, mut copies) = (self.registry.get(link)?, Vec::new());
        let buffer = state.buffer.read().clone()?;
        let messages = buffer.lock().adopt(log, batches, &mut copies)?;
        state.status.matched.fetch_add(messages as u64, Ordering::Relaxed);
        state.wake();
        Some(copies)
    }
}
