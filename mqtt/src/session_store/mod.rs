//! The session store: a journal of persistent sessions in segment files (docs/guarantees.md).
//!
//! One task writes each journal. Each *round* appends all pending requests with one `write(2)` and, if
//! configured, one sync. A message is written once, however many sessions receive it. Cleaning
//! copies only live data out of old segments.

mod bodies;
mod body_table;
mod budget;
mod deliveries;
mod disk_thread;
mod error;
pub(crate) mod handover;
mod home;
mod index;
mod journal;
mod known;
mod leftovers;
mod link_index;
mod links;
mod old_queues;
mod owed;
mod queue;
mod rebuild;
mod received;
mod record;
mod records;
mod recovery;
mod reduce;
mod resends;
mod round;
mod sequential;
mod writer;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use spanmq_clock::Instant;
use spanmq_segment::{DiskSpace, Room};
use spanmq_session::{Limits, Message, MessageId};
use tokio::sync::oneshot;

use self::journal::Journal;
use self::journal::loads::Load;
use self::queue::{Queue, Request};
use self::rebuild::{Rebuild, read_body};
pub(crate) use self::writer::StoreTask;
use crate::config::{Durability, StoreConfig};
use crate::ports::Directory;

pub use disk_thread::DiskThread;
pub use error::StoreError;
pub use home::{HomeJournal, Mirrors};
pub(crate) use leftovers::{Leftover, LeftoverQueue, new_owner};
pub use links::{BufferId, LinkBatch};
pub use old_queues::OldQueues;
pub(crate) use rebuild::{Update, Updates};
pub(crate) use records::{Records, StoreBatch, Stored, Unwritten};
pub(crate) use writer::Writer;

/// Worker number for batches that need no acknowledgement.
const NO_WORKER: u16 = u16::MAX;

/// The result of loading messages by ID; `None` for a message that was not found.
pub(crate) type Loaded = Vec<(MessageId, Option<Arc<Message>>)>;

/// Sends requests to the journal's task.
#[derive(Clone)]
pub(crate) struct StoreHandle(Arc<Queue>);

impl StoreHandle {
    /// Creates the handle. Requests are queued until [`open`] starts the store.
    pub(crate) fn new(home: Arc<HomeJournal>, space: DiskSpace) -> Self {
        Self(Arc::new(Queue::new(home, space)))
    }

    /// As [`HomeJournal::best_mirror`].
    #[inline]
    pub(crate) fn best_mirror(&self) -> Option<Room> {
        self.0.home.best_mirror()
    }

    /// As [`HomeJournal::copies`].
    pub(crate) fn copies(&self) -> u64 {
        self.0.home.copies()
    }

    /// Writes records without sending an acknowledgement to any worker.
    pub(crate) fn note(&self, records: Records) {
        self.write(StoreBatch { worker: NO_WORKER, batch: 0, records });
    }

    /// Whether the last journal write failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.0.flags.failing.load(Ordering::Relaxed)
    }

    /// A worker holds this until it has written the sessions again that a failed write has left incomplete.
    pub(crate) fn count_unsaved(&self) -> Arc<()> {
        self.0.flags.unsaved.clone()
    }

    /// Whether the journal can be written again, and a worker still has such sessions.
    pub(crate) fn is_recovering(&self) -> bool {
        Arc::strong_count(&self.0.flags.unsaved) > 1 && !self.is_failing()
    }

    /// Whether queued messages wait because the journal cannot be read.
    pub(crate) fn is_unreadable(&self) -> bool {
        self.0.flags.unreadable.load(Ordering::Relaxed)
    }

    /// Whether the journal records that the session of `client_id` received this QoS 2 message.
    pub(crate) fn has_received(&self, message: MessageId, client_id: &str) -> bool {
        self.0.home.index.received.lock().contains(message, client_id)
    }

    /// Whether the session of `client_id` had this QoS 1 message before the store was opened.
    #[inline]
    pub(crate) fn is_resent(&self, now: Instant, message: &Message, client_id: &str) -> bool {
        self.0.home.index.resends.skips(now, message, client_id)
    }

    /// Whether the store is running and has no hand-over yet.
    pub(crate) fn takes_handover(&self) -> bool {
        !self.0.flags.stopped.load(Ordering::Relaxed) && self.0.handover.lock().is_empty()
    }

    /// Sets the records that the store writes when it stops.
    pub(crate) fn set_handover(&self, handover: handover::Writer) {
        *self.0.handover.lock() = handover.finish();
    }

    /// Writes all pending requests and releases the files. Later requests get no reply.
    pub(crate) async fn release(&self) {
        let (free, freed) = oneshot::channel();
        self.send(Request::Stop(Some(free)));
        let _ = freed.await;
    }

    pub(crate) fn write(&self, mut batch: StoreBatch) {
        batch.records.claim(&self.0.space);
        self.send(Request::Write(batch));
    }

    /// Loads messages. After a read error, the answer waits until the files are readable again.
    pub(crate) fn load(&self, ids: Vec<MessageId>, answer: impl FnOnce(Loaded) + Send + 'static) {
        self.send(Request::Load(Load { ids, answer: Box::new(answer) }));
    }

    /// Like [`Self::load`], but reads the files on another thread, so that no write waits for it. A
    /// message that cleaning moves meanwhile is not found. Empty if the store has stopped.
    pub(crate) async fn peek(&self, ids: Vec<MessageId>) -> Vec<Option<Arc<Message>>> {
        let (reply, located) = oneshot::channel();
        self.send(Request::Inspect(Box::new(move |journal| {
            drop(reply.send(journal.locate(&ids)))
        })));
        let Ok((log, records)) = located.await else { return Vec::new() };
        spanmq_host::blocking(move || {
            records.into_iter().map(|record| read_body(&log, record?).ok()?).collect()
        })
        .await
    }

    pub(crate) fn link_buffers(&self) -> Vec<(BufferId, u64)> {
        self.0.home.index.links.lock().buffers()
    }

    pub(crate) fn has_link_batches(&self, run: u64, after: u64) -> bool {
        self.0.home.index.links.lock().ends_after(run, after).next().is_some()
    }

    pub(crate) async fn load_link_batches(&self, run: u64, after: u64) -> Vec<LinkBatch> {
        let (reply, loaded) = oneshot::channel();
        self.send(Request::Inspect(Box::new(move |journal| {
            drop(reply.send(journal.load_link_batches(run, after)))
        })));
        loaded.await.unwrap_or_default()
    }

    fn send(&self, request: Request) {
        self.0.send(request);
    }
}

/// The result of opening the store: the recovered sessions and the task that writes.
#[derive(Default)]
pub(crate) struct Opened {
    pub(crate) sessions: Updates,
    /// The updates from a hand-over, to apply after `sessions`.
    pub(crate) volatile: Updates,
    /// `None` without a journal.
    pub(crate) task: Option<StoreTask>,
    /// Whether the workers write their changes to the journal.
    pub(crate) is_written: bool,
    /// Journal operations that were read in advance for a failover and are no longer needed.
    /// Freeing them is slow, so they are dropped only once clients are served.
    pub(crate) spent: Option<Box<dyn Send>>,
}

/// Recovers the sessions in the journal, and starts the task that writes it.
/// With `durability = memory` and without mirrors, the journal is emptied, so that a later run
/// cannot recover stale state from it.
///
/// # Errors
/// [`StoreError`] if the files are corrupt or unreadable, or too large for `durability = memory`.
pub(crate) fn open(
    config: &StoreConfig,
    has_mirrors: bool,
    limits: &Arc<Limits>,
    directory: &dyn Directory,
    writer: Writer<'_>,
) -> Result<Opened, StoreError> {
    let handle = writer.handle;
    let (home, in_memory) = (handle.0.home.clone(), config.durability == Durability::Memory);
    let (mut log, mut found) = home.read_all()?;
    found.index.settle_remembered();
    let bytes = found.index.bodies.bytes() + home.index.links.lock().bytes();
    check_size(config, bytes)?;
    let sessions = Rebuild::new(&log.reader(), limits, directory).finish(&mut found)?;
    let is_written = has_mirrors || !in_memory;
    let volatile = found.handover_from.map(|from| read_handover(&log.reader(), from));
    if volatile.is_some() && is_written {
        // Invalidate the hand-over, or a crash could repeat its messages.
        let mut records = Records::default();
        records.forget(journal::UNUSED_ID.into());
        handle.note(records);
    }
    if !is_written && log.first() < log.next() {
        tracing::info!(
            sessions = sessions.len(),
            bytes,
            "durability is `memory`: the existing session journal is loaded into memory and emptied"
        );
        log.reset(log.next())?;
        found.index = Default::default();
        *home.index.links.lock() = Default::default();
    }
    let mut journal =
        Journal::new(log, found.index, config.durability == Durability::LocalFsync, home);
    journal.flags = Arc::downgrade(&handle.0.flags);
    journal.space = handle.0.space.clone();
    Ok(Opened {
        sessions,
        volatile: volatile.unwrap_or_default(),
        task: Some(writer.start(journal)),
        is_written,
        spent: Some(Box::new(found.sessions)),
    })
}

fn read_handover(log: &spanmq_segment::SegmentReader, from: u64) -> Updates {
    let records = log.iter_from(from).map_while(Result::ok).map(|(_, bytes)| bytes);
    let (sessions, messages) = handover::read(records);
    let messages = Arc::new(messages);
    let update = |it: Box<handover::Volatile>| {
        (it.client.client_id.clone(), Update::Volatile(it, messages.clone()))
    };
    sessions.into_iter().map(Box::new).map(update).collect()
}

/// Fails if messages of this total size would have to be kept in memory, and do not fit.
fn check_size(config: &StoreConfig, bytes: u64) -> Result<(), StoreError> {
    match config.taken_out_max.filter(|_| config.durability == Durability::Memory) {
        Some(max) if bytes > max => Err(StoreError::TooLargeForMemory { bytes, max }),
        _ => Ok(()),
    }
}
