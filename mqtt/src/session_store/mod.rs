//! The session store: a journal of persistent sessions in segment files (docs/guarantees.md).
//!
//! A single thread writes. Each *round* appends all pending requests with one `write(2)` and, if
//! configured, one sync. A message is written once, however many sessions receive it. Cleaning
//! copies only live data out of old segments.

mod bodies;
mod body_table;
mod budget;
mod deliveries;
mod error;
pub(crate) mod handover;
mod home;
mod index;
mod journal;
mod known;
mod links;
mod old_queues;
mod owed;
mod rebuild;
mod received;
mod record;
mod records;
mod recovery;
mod reduce;
mod round;
mod sequential;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use spanmq_segment::{DiskSpace, Room};
use spanmq_session::{Limits, Message, MessageId};
use spanmq_supervisor::Critical;
use tokio::sync::oneshot;

use self::journal::Journal;
use self::journal::cleaning::PAUSE_WHILE_WATCHING;
use self::rebuild::Rebuild;
use crate::config::{Durability, StoreConfig};
use crate::mailbox::Recipient;
use crate::ports::Directory;

pub use error::StoreError;
pub use home::{HomeJournal, Mirrors};
pub use links::{BufferId, LinkBatch};
pub use old_queues::OldQueues;
pub(crate) use rebuild::{Update, Updates};
pub(crate) use records::{Records, Stored, Unwritten};

/// Interval for retrying a failed journal while no other writes arrive.
const RETRY: Duration = Duration::from_secs(1);
/// Worker number for batches that need no acknowledgement.
const NO_WORKER: u16 = u16::MAX;

/// The records that one worker wants to persist from one tick.
#[derive(Debug)]
pub(crate) struct StoreBatch {
    pub(crate) worker: u16,
    pub(crate) batch: u64,
    pub(crate) records: Records,
}

/// The result of loading messages by ID; `None` for a message that was not found.
pub(crate) type Loaded = Vec<(MessageId, Option<Arc<Message>>)>;

enum Request {
    Write(StoreBatch),
    Load(Box<dyn FnOnce(&Journal) + Send>),
    /// Stops the store thread. It drops the enclosed sender once it has closed the journal files,
    /// which wakes the caller.
    Stop(Option<oneshot::Sender<()>>),
}

/// Sends requests to the store thread. The queue is bounded indirectly: publishers wait for their
/// acknowledgements, within the Receive Maximum.
#[derive(Clone)]
pub(crate) struct StoreHandle(Arc<Queue>);

#[derive(Default)]
struct Queue {
    requests: Mutex<Vec<Request>>,
    arrived: Condvar,
    /// The last write has failed.
    failing: AtomicBool,
    /// Start time of the write in progress, if any.
    busy_since: Mutex<Option<Instant>>,
    /// A stop has been requested, so further requests are dropped.
    stopped: AtomicBool,
    /// The records to write last.
    handover: Mutex<Vec<Vec<u8>>>,
    home: Arc<HomeJournal>,
    space: DiskSpace,
}

impl Queue {
    /// Waits for requests and moves them to `into`. It returns after `limit` even without a
    /// request, or after `RETRY` while journal writes are failing, so that the write is retried.
    fn take(&self, into: &mut Vec<Request>, limit: Option<Duration>) {
        let limit = if self.failing.load(Ordering::Relaxed) { Some(RETRY) } else { limit };
        let mut waiting = self.requests.lock();
        while waiting.is_empty() {
            match limit {
                None => self.arrived.wait(&mut waiting),
                Some(limit) if self.arrived.wait_for(&mut waiting, limit).timed_out() => break,
                Some(_) => {}
            }
        }
        std::mem::swap(&mut *waiting, into);
    }
}

impl StoreHandle {
    /// Creates the handle. Requests are queued until [`open`] starts the store.
    pub(crate) fn new(home: Arc<HomeJournal>, space: DiskSpace) -> Self {
        Self(Arc::new(Queue { home, space, ..Queue::default() }))
    }

    /// As [`HomeJournal::best_mirror`].
    #[inline]
    pub(crate) fn best_mirror(&self) -> Option<Room> {
        self.0.home.best_mirror()
    }

    /// Writes records without sending an acknowledgement to any worker.
    pub(crate) fn note(&self, records: Records) {
        self.write(StoreBatch { worker: NO_WORKER, batch: 0, records });
    }

    /// Whether the last journal write failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.0.failing.load(Ordering::Relaxed)
    }

    /// How long the current write has been running; zero if the store is idle.
    pub(crate) fn busy_for(&self) -> Duration {
        self.0.busy_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Whether the journal records that the session of `client_id` received this QoS 2 message.
    pub(crate) fn has_received(&self, message: MessageId, client_id: &str) -> bool {
        self.0.home.index.received.lock().contains(message, client_id)
    }

    /// Whether the store is running and has no hand-over yet.
    pub(crate) fn takes_handover(&self) -> bool {
        !self.0.stopped.load(Ordering::Relaxed) && self.0.handover.lock().is_empty()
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

    pub(crate) fn load(&self, ids: Vec<MessageId>, answer: impl FnOnce(Loaded) + Send + 'static) {
        self.send(Request::Load(Box::new(move |journal| answer(journal.load(&ids)))));
    }

    pub(crate) fn link_buffers(&self) -> Vec<(BufferId, u64)> {
        self.0.home.index.links.lock().buffers()
    }

    pub(crate) async fn load_link_batches(&self, run: u64, after: u64) -> Vec<LinkBatch> {
        let (reply, loaded) = oneshot::channel();
        self.send(Request::Load(Box::new(move |journal| {
            drop(reply.send(journal.load_link_batches(run, after)))
        })));
        loaded.await.unwrap_or_default()
    }

    fn send(&self, request: Request) {
        let mut requests = self.0.requests.lock();
        if !self.0.stopped.fetch_or(matches!(request, Request::Stop(_)), Ordering::Relaxed) {
            requests.push(request);
        }
        drop(requests);
        self.0.arrived.notify_one();
    }
}

/// The result of opening the store: the recovered sessions and the writer thread.
#[derive(Default)]
pub(crate) struct Opened {
    pub(crate) sessions: Updates,
    /// The updates from a hand-over, to apply after `sessions`.
    pub(crate) volatile: Updates,
    /// The writer thread; `None` without a journal.
    pub(crate) thread: Option<StoreThread>,
    /// Whether the workers write their changes to the journal.
    pub(crate) is_written: bool,
    /// Journal operations that were read in advance for a failover and are no longer needed.
    /// Freeing them is slow, so they are dropped only once clients are served.
    pub(crate) spent: Option<Box<dyn Send>>,
}

impl Opened {
    /// The sessions of a broker without a journal: those in the directory, with empty queues.
    pub(crate) fn from_directory(limits: &Arc<Limits>, directory: &dyn Directory) -> Self {
        let recover = |client_id| {
            let session = directory.session_here(&client_id)?.recover(limits)?;
            Some((client_id, Update::Whole(Box::new(session))))
        };
        let sessions = directory.sessions_here().into_iter().filter_map(recover).collect();
        Self { sessions, ..Self::default() }
    }
}

/// Owns the store thread. Dropping it writes all pending requests and stops the thread.
pub(crate) struct StoreThread {
    handle: StoreHandle,
    thread: Option<JoinHandle<index::Index>>,
}

impl Drop for StoreThread {
    fn drop(&mut self) {
        self.handle.send(Request::Stop(None));
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the store thread panicked");
        }
    }
}

/// Recovers the sessions in the journal, and starts the thread that writes the requests of `handle`.
/// With `durability = memory` and without mirrors, the journal is emptied, so that a later run
/// cannot recover stale state from it.
///
/// # Errors
/// [`StoreError`] if the files are corrupt, or too large for `durability = memory`.
pub(crate) fn open(
    config: &StoreConfig,
    has_mirrors: bool,
    limits: &Arc<Limits>,
    directory: &dyn Directory,
    workers: &[Recipient<Stored>],
    handle: &StoreHandle,
) -> Result<Opened, StoreError> {
    let (home, in_memory) = (handle.0.home.clone(), config.durability == Durability::Memory);
    let (mut log, mut found) = home.read_all()?;
    found.index.settle_remembered();
    let bytes = found.index.bodies.bytes();
    check_size(config, bytes)?;
    let sessions = Rebuild::new(&log.reader(), limits, directory).finish(&mut found);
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
    journal.queue = Arc::downgrade(&handle.0);
    journal.space = handle.0.space.clone();
    let thread = std::thread::Builder::new().name("store".into()).spawn({
        let (queue, workers) = (handle.0.clone(), workers.to_vec());
        move || {
            let _critical = Critical("the writer of the session journal");
            run(journal, &queue, &workers)
        }
    });
    let thread = thread.map_err(StoreError::Thread)?;
    let thread = StoreThread { handle: handle.clone(), thread: Some(thread) };
    Ok(Opened {
        sessions,
        volatile: volatile.unwrap_or_default(),
        thread: Some(thread),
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

/// The main loop of the store thread.
fn run(mut journal: Journal, queue: &Queue, workers: &[Recipient<Stored>]) -> index::Index {
    let (mut requests, mut clean_after) = (Vec::new(), Some(PAUSE_WHILE_WATCHING));
    loop {
        *queue.busy_since.lock() = None;
        queue.take(&mut requests, clean_after);
        *queue.busy_since.lock() = Some(Instant::now());
        if requests.is_empty() && journal.is_failing() {
            journal.try_again();
        }
        let mut batches = Vec::new();
        let mut loads = Vec::new();
        let mut stop = None;
        for request in requests.drain(..) {
            match request {
                Request::Write(batch) => batches.push(batch),
                Request::Load(load) => loads.push(load),
                Request::Stop(free) => stop = Some(free),
            }
        }
        #[cfg(feature = "testing")]
        fail::fail_point!("store::round");
        #[cfg(feature = "mutants")]
        answer_early(&batches, workers);
        let written = journal.write(&batches);
        queue.failing.store(journal.is_failing(), Ordering::Relaxed);
        let end = journal.end();
        answer(&batches, written, workers, |worker, stored| queue.home.answer(end, worker, stored));
        // Read messages from the journal only after the writes, so that each read sees every record
        // that was submitted before it.
        for load in loads {
            load(&journal);
        }
        clean_after = journal.clean();
        queue.failing.store(journal.is_failing(), Ordering::Relaxed);
        if stop.is_some() {
            let handover = std::mem::take(&mut *queue.handover.lock());
            journal.write_handover(handover);
            return journal.finish();
        }
    }
}

/// A deliberate bug for mutation tests: acknowledges batches before they are written.
#[cfg(feature = "mutants")]
fn answer_early(batches: &[StoreBatch], workers: &[Recipient<Stored>]) {
    fail::fail_point!("mutant::ack-before-write", |_| {
        answer(batches, true, workers, |worker, stored| worker(stored));
        std::thread::sleep(std::time::Duration::from_millis(150));
    });
}

/// Acknowledges to each worker the last of its batches in this write.
fn answer(
    batches: &[StoreBatch],
    written: bool,
    workers: &[Recipient<Stored>],
    reply: impl Fn(&Recipient<Stored>, Stored),
) {
    for (index, worker) in workers.iter().enumerate() {
        let last = batches.iter().rfind(|batch| usize::from(batch.worker) == index);
        if let Some(StoreBatch { batch, .. }) = last {
            let its = batches.iter().filter(|batch| usize::from(batch.worker) == index);
            let unwritten =
                (!written).then(|| its.flat_map(|batch| batch.records.unwritten()).collect());
            reply(worker, Stored { batch: *batch, unwritten });
        }
    }
}
