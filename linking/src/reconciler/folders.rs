//! Opens and removes the folders of link buffers on blocking threads, and retries failed opens.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_queue::loss::LossReason;
use spanmq_segment::SegmentError;
use spanmq_text::with_causes;

use super::{Folder, Reconciler};
use crate::buffer::{LinkBuffer, classes_dir};
use crate::registry::LinkState;

impl Reconciler {
    /// Runs `work` on a blocking thread, because a busy disk could stall the actors' shared thread
    /// for many seconds. Each link runs one job at a time: further requests are ignored, and the
    /// link's desired state is checked again when the job finishes.
    pub(super) fn spawn_job(
        &mut self,
        name: &str,
        work: impl FnOnce() -> Result<Option<LinkBuffer>, SegmentError> + Send + 'static,
    ) {
        let Some(address) = self.address.clone() else { return };
        if self.busy.insert(name.to_owned()) {
            let name = name.to_owned();
            spanmq_host::spawn_blocking(move || address.do_send(Folder { name, result: work() }));
        }
    }

    /// Gives a link's buffer its settings, and opens it if necessary. A disabled link has one too.
    pub(super) fn keep_buffer(&mut self, state: &LinkState) {
        let (config, buffer) = (state.entry.read().config.clone(), state.buffer.read().clone());
        match buffer {
            Some(buffer) => buffer.lock().configure(config.buffer.clone()),
            None => self.open_buffer(&config),
        }
    }

    fn open_buffer(&mut self, config: &LinkConfig) {
        let (dir, pool) = (self.buffer_dir(&config.name), config.connections() as usize);
        let (buffer, fsync) = (config.buffer.clone(), self.common.fsync);
        let link = config.name.as_str().into();
        self.spawn_job(&config.name, move || {
            let mut buffer = LinkBuffer::open(&dir, buffer, pool, fsync)?;
            buffer.link = link;
            Ok(Some(buffer))
        });
    }

    /// Handles the result of opening or removing a link's buffer folder. If the buffer could not be
    /// opened, the link forwards nothing, and the open is retried every second.
    pub(super) fn folder_done(
        &mut self,
        name: &str,
        result: Result<Option<LinkBuffer>, SegmentError>,
    ) {
        self.busy.remove(name);
        let Some(state) = self.common.registry.get(name) else {
            // The link was deleted meanwhile, so remove any buffer that was just opened.
            if matches!(result, Ok(Some(_))) {
                drop(result);
                self.remove_folder(name);
            }
            return;
        };
        let config = state.entry.read().config.clone();
        match result {
            Ok(Some(mut buffer)) => {
                let registry = &self.common.registry;
                buffer.configure(config.buffer.clone());
                buffer.set_share(registry.share_of(&state, registry.disk_room()));
                crate::order::moves::skip_at_start(&self.common, name, &mut buffer);
                // Add the messages recovered from disk to the `matched` counter (messages queued
                // for the link), so that it covers all that are later counted as sent or dropped
                //
                state.status.matched.fetch_add(buffer.stats().messages, Ordering::Relaxed);
                *state.buffer.write() = Some(Arc::new(Mutex::new(buffer)));
                registry.divide_disk(registry.disk_room());
                state.status.buffer_trouble(None);
                self.restart_pool(&state, name);
            }
            // Open a new buffer, because the link was created again while its old folder was being
            // removed.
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

    /// Runs periodic buffer maintenance, records overflows, and retries buffers that failed to
    /// open.
    pub(super) fn watch_buffers(&mut self) {
        self.common.registry.maintain_buffers();
        for state in self.common.registry.all() {
            match state.buffer_stats() {
                Some(stats) => state.status.overflowed(stats.dropped_queue_full + stats.rejected),
                None => self.keep_buffer(&state),
            }
        }
    }

    /// Discards the buffer of a deleted link, and its files (C-15).
    pub(super) fn drop_buffer(&mut self, state: &LinkState, name: &str) {
        self.common.registry.dropped.lock().insert(name.to_owned());
        // Close the buffer explicitly. Actors that are still stopping may hold a reference to it,
        // and must not touch the files of a new buffer in the same folder.
        if let Some(buffer) = state.buffer.write().take() {
            let mut stats = buffer.lock().close();
            state.status.buffer_closed(&stats);
            stats.lost.add(LossReason::Discarded, stats.messages);
            self.common.registry.report_loss(name, &stats.lost);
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
        self.spawn_job(name, move || {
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
