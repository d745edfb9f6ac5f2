//! The implementation of openraft's log storage traits.

use std::{
    fmt::Debug,
    io,
    ops::RangeBounds,
    sync::Arc,
    time::{Duration, Instant},
};

use openraft::{
    LogIdOptionExt as _, LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use super::{
    reader::LogReader,
    writer::{Append, Committed, Done, Job, Jobs, Thread},
};
use crate::{
    codec,
    types::{Entry, LogId, Snapshot, TypeConfig, Vote},
};

/// The log reports each time that it has grown by this much.
const GROWTH_STEP_BYTES: usize = 64 << 10;

/// The log. Cheap to clone; the files are closed with the last clone.
#[derive(Clone)]
pub(crate) struct LogStore {
    reader: LogReader,
    // Declared before `thread` so that it is dropped first: the thread ends when no sender is left.
    jobs: Jobs,
    vote_time: watch::Sender<Duration>,
    committed: Arc<Mutex<Committed>>,
    thread: Arc<Mutex<Thread>>,
    /// The newest snapshot on disk; entries after it are never purged. `None`: purges are not
    /// limited.
    snapshot: Option<watch::Receiver<Option<Snapshot>>>,
    /// The last log ID of a purge that is deferred until a snapshot on disk covers it.
    deferred_purge: Arc<Mutex<Option<LogId>>>,
    write_began: Arc<Notify>,
    grown: Arc<Notify>,
    /// Bytes appended since `grown` was last notified.
    unreported_bytes: usize,
}

impl LogStore {
    pub(super) fn new(
        reader: LogReader,
        jobs: Jobs,
        thread: Thread,
        committed: Arc<Mutex<Committed>>,
    ) -> Self {
        Self {
            reader,
            jobs,
            vote_time: watch::Sender::default(),
            committed,
            thread: Arc::new(Mutex::new(thread)),
            snapshot: None,
            deferred_purge: Arc::default(),
            write_began: Arc::default(),
            grown: Arc::default(),
            unreported_bytes: 0,
        }
    }

    /// Makes the log keep all entries that the current `snapshot` does not cover.
    pub(crate) fn limit_purges_to(self, snapshot: watch::Receiver<Option<Snapshot>>) -> Self {
        Self { snapshot: Some(snapshot), ..self }
    }

    pub(crate) fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// The last entry in the newest snapshot.
    pub(crate) fn snapshot(&self) -> Option<LogId> {
        self.snapshot.as_ref().and_then(|known| reached(&known.borrow()))
    }

    /// The size of the newest snapshot.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        let bytes = |known: &watch::Receiver<Option<Snapshot>>| {
            known.borrow().as_ref().map(|known| known.snapshot.bytes)
        };
        self.snapshot.as_ref().and_then(bytes).unwrap_or(0)
    }

    /// The size of the log's files.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.reader.segments.file_bytes()
    }

    /// The size of the entries `from..to` on disk.
    pub(crate) fn bytes_between(&self, from: u64, to: u64) -> u64 {
        self.reader.segments.bytes_between(from, to)
    }

    /// Waits until the log has grown noticeably since the last wait ended.
    pub(crate) async fn grown(&self) {
        self.grown.notified().await;
    }

    /// Whether writes wait because the disk is full.
    pub(crate) fn disk_full(&self) -> bool {
        self.thread.lock().disk_full()
    }

    /// Times the writes to the log's files, with their syncs.
    pub(crate) fn writes(&self) -> &spanmq_clock::Stopwatch {
        &self.jobs.stopwatch
    }

    /// Waits until Raft has begun to wait for a write since the last wait ended.
    pub(crate) async fn write_began(&self) {
        self.write_began.notified().await;
    }

    /// The stored vote.
    pub(crate) fn vote(&self) -> Option<Vote> {
        *self.reader.vote.lock()
    }

    /// Follows how long the latest write of a vote has taken.
    pub(crate) fn watch_vote_time(&self) -> watch::Receiver<Duration> {
        self.vote_time.subscribe()
    }

    /// The last purged entry.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.reader.view.lock().purged
    }

    /// The last entry, which may be a purged one.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.reader.view.lock().last
    }

    /// The last entry that openraft said was committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.committed.lock().last
    }

    /// Whether the log has ever held an entry, including purged ones.
    pub(crate) fn has_begun(&self) -> bool {
        self.reader.view.lock().last.is_some()
    }

    /// Whether the log has never stored an entry or a vote.
    pub(crate) fn is_pristine(&self) -> bool {
        self.reader.vote.lock().is_none() && !self.has_begun()
    }

    /// Makes writes fail on a full disk instead of waiting, including writes that are already
    /// waiting.
    pub(crate) fn stop_waiting(&self) {
        self.thread.lock().stop_waiting();
    }

    /// Stops the writer thread. Later writes fail.
    pub(crate) fn stop(&self) {
        let mut thread = self.thread.lock();
        thread.stop_waiting();
        // Ignore a send error, because the writer thread may have ended already.
        let _ = self.jobs.send(Job::Stop);
        thread.join();
    }

    /// Removes entry `from` and all later ones from the in-memory view; returns the new last log
    /// ID.
    async fn truncate_view(&mut self, from: u64) -> io::Result<Option<LogId>> {
        if from >= self.reader.view.lock().next() {
            return Ok(self.reader.view.lock().last);
        }
        let before = match from.checked_sub(1) {
            Some(index) => self.try_get_log_entries(index..from).await?.pop().map(|e| e.log_id),
            None => None,
        };
        let mut view = self.reader.view.lock();
        view.truncate(from, before);
        Ok(view.last)
    }

    async fn purge_now(&self, upto: LogId) -> io::Result<()> {
        self.reader.view.lock().purge(upto);
        self.run(|done| Job::Purge { upto, done }).await
    }

    /// Performs a deferred purge before new entries are written, after waiting for the snapshot
    /// that it needs. This blocks Raft but cannot deadlock: another task installs the snapshot, and
    /// the wait fails if that task ends.
    async fn run_deferred_purge(&mut self) -> io::Result<()> {
        let Some(upto) = *self.deferred_purge.lock() else { return Ok(()) };
        if let Some(snapshot) = &mut self.snapshot {
            let installed = snapshot.wait_for(|known| reached(known) >= Some(upto)).await;
            installed.map_err(io::Error::other)?;
        }
        self.purge_now(upto).await?;
        *self.deferred_purge.lock() = None;
        Ok(())
    }

    async fn run(&self, job: impl FnOnce(Done) -> Job) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.send(job(done))?;
        self.write_began.notify_one();
        answer.await.unwrap_or_else(|_| Err(stopped()))
    }

    fn send(&self, job: Job) -> io::Result<()> {
        self.jobs.send(job).map_err(|()| stopped())
    }
}

fn reached(snapshot: &Option<Snapshot>) -> Option<LogId> {
    snapshot.as_ref().and_then(|known| known.meta.last_log_id)
}

fn stopped() -> io::Error {
    io::Error::other("the log thread has ended")
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        self.reader.try_get_log_entries(range).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.reader.read_vote().await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.reader.limited_get_log_entries(start, end).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let view = self.reader.view.lock();
        Ok(LogState { last_purged_log_id: view.purged, last_log_id: view.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::vote-not-stored", |_| {
            *self.reader.vote.lock() = Some(vote);
            Ok(())
        });
        let began = Instant::now();
        self.run(|done| Job::Vote { vote, done }).await?;
        *self.reader.vote.lock() = Some(vote);
        self.vote_time.send_replace(began.elapsed());
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let now = Committed { last: committed, is_watched: true };
        if std::mem::replace(&mut *self.committed.lock(), now).is_watched {
            return Ok(());
        }
        self.send(Job::Committed)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.committed())
    }

    /// Returns only after the sync, although openraft would not wait for it. A member then neither
    /// replicates nor applies an entry that a crash could take from its own log, which `voting` and
    /// `repair` would mistake for a restored or damaged folder.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.run_deferred_purge().await?;
        // Skip entries that are already purged, because a snapshot covers them.
        let kept_from = self.reader.view.lock().first();
        let mut entries =
            entries.into_iter().skip_while(|entry| entry.log_id.index < kept_from).peekable();
        let Some(first) = entries.peek().map(|entry| entry.log_id.index) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let before = self.truncate_view(first).await?;
        let mut records = Vec::new();
        let mut last = None;
        {
            let mut view = self.reader.view.lock();
            for entry in entries {
                let record = codec::encode(&entry);
                last = Some(entry.log_id);
                view.push(entry, record.len());
                self.unreported_bytes += record.len();
                records.push(record);
            }
        }
        if self.unreported_bytes >= GROWTH_STEP_BYTES {
            self.unreported_bytes = 0;
            self.grown.notify_one();
        }
        let last = last.expect("there was a first one");
        self.run(|done| Job::Append(Append { first, before, last, records, done })).await?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, kept: Option<LogId>) -> io::Result<()> {
        self.run_deferred_purge().await?;
        let from = kept.next_index();
        let last = self.truncate_view(from).await?;
        self.run(|done| Job::Truncate { from, last, done }).await
    }

    /// openraft requests a purge while the snapshot that replaces the entries is still being
    /// installed (`following_handler`, `install_full_snapshot`). A crash at that point would leave
    /// neither, so the purge is deferred until the snapshot is on disk, and done before the next
    /// entry is written at the latest.
    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        if self.snapshot.is_some() && self.snapshot() < Some(log_id) {
            let mut deferred_purge = self.deferred_purge.lock();
            *deferred_purge = (*deferred_purge).max(Some(log_id));
            return Ok(());
        }
        self.purge_now(log_id).await?;
        self.deferred_purge.lock().take_if(|deferred_purge| *deferred_purge <= log_id);
        Ok(())
    }
}
