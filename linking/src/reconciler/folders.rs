//! The folders of the links' buffers: opened, tried again and removed beside the actors.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_segment::SegmentError;
use spanmq_text::with_causes;

use super::{Folder, Reconciler};
use crate::buffer::{LinkBuffer, classes_dir};
use crate::registry::LinkState;

impl Reconciler {
    /// Does something with the folder of a link's buffer beside the actors, which share a thread: a
    /// busy disk may take many seconds. One thing at a time per link; what is wanted meanwhile is
    /// seen when it is done.
    pub(super) fn aside(
        &mut self,
        name: &str,
        work: impl FnOnce() -> Result<Option<LinkBuffer>, SegmentError> + Send + 'static,
    ) {
        let Some(address) = self.address.clone() else { return };
        if self.busy.insert(name.to_owned()) {
            let name = name.to_owned();
            tokio::task::spawn_blocking(move || address.do_send(Folder { name, result: work() }));
        }
    }

    pub(super) fn open_buffer(&mut self, config: &LinkConfig) {
        let (dir, pool) = (self.buffer_dir(&config.name), config.connections() as usize);
        let (buffer, fsync) = (config.buffer.clone(), self.common.fsync);
        self.aside(&config.name, move || LinkBuffer::open(&dir, buffer, pool, fsync).map(Some));
    }

    /// Without its buffer a link forwards nothing; it is tried again every second.
    pub(super) fn folder_done(
        &mut self,
        name: &str,
        result: Result<Option<LinkBuffer>, SegmentError>,
    ) {
        self.busy.remove(name);
        let state = self.common.registry.get(name);
        let config = self.running.get(name).map(|running| running.config.clone());
        let (Some(state), Some(config)) = (state, config) else {
            // Disabled or deleted meanwhile.
            if matches!(result, Ok(Some(_))) {
                drop(result);
                self.remove_folder(name);
            }
            return;
        };
        match result {
            Ok(Some(mut buffer)) => {
                buffer.configure(config.buffer.clone());
                // What an earlier run left behind is handed over anew, so that the sums hold.
                state.status.matched.fetch_add(buffer.stats().messages, Ordering::Relaxed);
                *state.buffer.write() = Some(Arc::new(Mutex::new(buffer)));
                state.status.buffer_trouble(None);
                self.restart_pool(&state, name);
            }
            // Enabled again while the old one was removed.
            Ok(None) => self.open_buffer(&config),
            Err(error) => self.buffer_unusable(&state, name, &error),
        }
    }

    pub(super) fn buffer_unusable(&self, state: &LinkState, name: &str, error: &SegmentError) {
        let detail = format!("{}: {}", self.buffer_dir(name).display(), with_causes(error));
        let word = ReasonWord::BufferUnusable;
        state.status.buffer_trouble(Some(Reason::with_detail(word, &detail)));
        let event = "cluster_link_buffer_unusable";
        if let Some(omitted) = self.common.log_limit.admit(event, name, word.as_str()) {
            tracing::error!(link = name, detail, omitted, "{event}");
        }
    }

    /// Buffers that could not be opened, and those that overflow.
    pub(super) fn watch_buffers(&mut self) {
        for name in self.running.keys().cloned().collect::<Vec<_>>() {
            let (Some(running), Some(state)) =
                (self.running.get(&name), self.common.registry.get(&name))
            else {
                continue;
            };
            state.rest_buffer();
            if let Some(stats) = state.buffer_stats() {
                state.status.overflowed(stats.dropped_queue_full + stats.rejected);
                continue;
            }
            let config = running.config.clone();
            self.open_buffer(&config);
        }
    }

    /// Disabling and deleting lose the buffer, as documented (C-15).
    pub(super) fn drop_buffer(&mut self, state: &LinkState, name: &str) {
        self.common.registry.dropped.lock().insert(name.to_owned());
        // Actors that still end hold it too: they must not touch the files of a later one.
        if let Some(buffer) = state.buffer.write().take() {
            state.status.buffer_closed(&buffer.lock().close());
        }
        self.remove_folder(name);
    }

    pub(super) fn remove_folder(&mut self, name: &str) {
        let buffer = self.buffer_dir(name);
        let dirs: Vec<_> =
            [classes_dir(&buffer), buffer].into_iter().filter(|it| it.exists()).collect();
        if dirs.is_empty() {
            return;
        }
        self.aside(name, move || {
            for dir in dirs {
                if let Err(error) = std::fs::remove_dir_all(&dir) {
                    tracing::warn!(%error, dir = %dir.display(), "an old link buffer cannot be removed");
                }
            }
            Ok(None)
        });
    }

    pub(super) fn buffer_dir(&self, name: &str) -> PathBuf {
        self.common.data_dir.join("links").join(name).join("buffer")
    }
}
