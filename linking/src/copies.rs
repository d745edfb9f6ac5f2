//! The interface for replicating link buffers to other nodes. The replication itself is implemented
//! outside this crate.

use std::sync::Arc;

use spanmq_link_protocol::config::BufferMode;
use spanmq_segment::Room;

use crate::Linking;
use crate::buffer::{BufferProgress, CopiedBatch};

/// Replicates on-disk buffer records, so that they survive the loss of this node. No method may
/// block.
pub trait BufferCopies: Send + Sync {
    /// Whether buffer replication is currently enabled in the cluster.
    fn are_wanted(&self) -> bool;

    /// The home whose journal has the copies.
    fn home(&self) -> u64;

    /// The free disk space of the best node that keeps the copies.
    fn room(&self) -> Room;

    /// Replicates the batches, each paired with its link's name. Calls `done` with true on success.
    fn keep(&self, batches: Vec<(Arc<str>, CopiedBatch)>, done: Box<dyn FnOnce(bool) + Send>);
}

impl Linking {
    /// Enables buffer replication: publishers are acknowledged only once `copies` has their
    /// messages.
    pub fn copy_buffers_with(&self, copies: Box<dyn BufferCopies>) {
        self.registry.copies.get_or_init(|| copies);
    }

    /// The number of buffered messages that only this node has. Even if it `has_copies`, those in
    /// memory buffers have none. A buffer that is in use or not open counts as not empty.
    #[must_use]
    pub fn messages_only_here(&self, has_copies: bool) -> u64 {
        let counts = self.registry.all().into_iter().map(|link| {
            let config = link.entry.read().config.clone();
            if has_copies && config.buffer.mode == BufferMode::Disk {
                return 0;
            }
            let buffer = link.buffer.read().clone();
            let exact = buffer.as_ref().and_then(|it| Some(it.try_lock()?.stats().messages));
            exact.unwrap_or_else(|| link.buffer_stats().map_or(0, |it| it.messages).max(1))
        });
        counts.sum()
    }

    /// Frees the files of the link buffers that are no longer needed. May block on disk I/O.
    pub fn reclaim_disk_space(&self) {
        let copies = self.registry.copies.get().filter(|it| it.are_wanted());
        for state in self.registry.all() {
            let Some(buffer) = state.buffer.read().clone() else { continue };
            let mut moved = Vec::new();
            buffer.lock().reclaim(copies.map(|_| &mut moved));
            if let Some(copies) = copies.filter(|_| !moved.is_empty()) {
                let link: Arc<str> = state.entry.read().config.name.as_str().into();
                let moved = moved.into_iter().map(|batch| (link.clone(), batch));
                copies.keep(moved.collect(), Box::new(drop));
            }
        }
    }

    /// Returns the send progress of one log of a link's buffer, or `None` if the buffer is not
    /// open. May block on disk I/O.
    #[must_use]
    pub fn buffer_progress(&self, link: &str, log: Option<&str>) -> Option<BufferProgress> {
        let was_dropped = self.registry.dropped.lock().contains(link);
        let buffer = self.registry.get(link)?.buffer.read().clone()?;
        Some(buffer.lock().progress(log, was_dropped))
    }
}
