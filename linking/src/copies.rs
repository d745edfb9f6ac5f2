//! Copies of the buffers on other nodes. Somebody else keeps them; this is what linking does for that.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::Linking;
use crate::buffer::{BufferProgress, CopiedBatch};

/// Keeps what goes into buffers on disk safe from the loss of this node. Neither call may wait.
pub trait BufferCopies: Send + Sync {
    /// Whether the cluster keeps copies at present.
    fn are_wanted(&self) -> bool;

    /// Copies batches, each of the link that is named with it, and says whether they are safe.
    fn keep(&self, batches: Vec<(Arc<str>, CopiedBatch)>, done: Box<dyn FnOnce(bool) + Send>);
}

impl Linking {
    /// From now on, publishers are answered when `copies` has their messages too.
    pub fn copy_buffers_with(&self, copies: Box<dyn BufferCopies>) {
        self.registry.copies.get_or_init(|| copies);
    }

    /// How far a log of a link's buffer has come; none while that is not open. May wait for the disk.
    #[must_use]
    pub fn buffer_progress(&self, link: &str, log: Option<&str>) -> Option<BufferProgress> {
        let was_dropped = self.registry.dropped.lock().contains(link);
        let buffer = self.registry.get(link)?.buffer.read().clone()?;
        Some(buffer.lock().progress(log, was_dropped))
    }

    /// Takes over batches that a log of another buffer of the link has lost; yields them as batches of
    /// this buffer, to be copied in turn. `None`: not now. May wait for the disk.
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
