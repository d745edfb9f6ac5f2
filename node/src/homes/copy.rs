//! This node's copy of one journal: owns its files and controls write access to them. All methods
//! that touch files block.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use spanmq_mqtt::HomeJournal;
use spanmq_queue::room::{JournalUse, MirrorLimit};
use spanmq_replica::{Append, CopyStatus, History, Position, Resume};
use spanmq_segment::{DiskSpace, MirroredJournal, SegmentError, SegmentLog};
use spanmq_state::{NodeId, Replica};
use tokio::sync::Notify;

use super::feed::Feeds;
use super::preparation::{Preparation, READ_AHEAD_FROM};
use super::wire::{Hello, json};

/// Name of the file, next to the journal's segment files, that records where each epoch begins
/// ([`History`]).
const HISTORY: &str = "epochs.json";
/// Name of an empty marker file that exists while a copy is being rebuilt from scratch.
const FILLING: &str = "filling";
/// After this node fails to serve a home, it declines to be its primary for this long.
const UNFIT_FOR: Duration = Duration::from_secs(5);

pub(super) struct JournalCopy {
    dir: PathBuf,
    files: Mutex<Files>,
    /// The copy's replication status. It has its own lock, separate from `files`, so that status
    /// queries never wait for the disk.
    status: Mutex<CopyStatus>,
    /// The latest epoch that a primary has sent to this copy in a handshake.
    handshake_epoch: AtomicU64,
    /// Whether the files have been read since the node started, so that `status` is valid.
    is_read: AtomicBool,
    /// When this node last failed to serve the home.
    failed_at: Mutex<Option<Instant>>,
    /// The replication streams to the mirrors, while this node is the primary.
    pub(super) feeds: Mutex<Weak<Feeds>>,
    pub(super) preparation: Preparation,
    /// Notified when the home's task has something new to look at.
    pub(super) changed: Notify,
    pub(super) wishes: Mutex<Wishes>,
}

/// What the home's task exchanges with other tasks.
#[derive(Default)]
pub(super) struct Wishes {
    /// Whether this node is about to register the home.
    pub(super) is_opening: bool,
    /// Whether a client waits for the home, and may resume without its queue.
    pub(super) is_demanded: bool,
    /// The node to which the balancer has asked to move the home.
    pub(super) requested: Option<NodeId>,
    /// The node to which this primary is moving the home.
    pub(super) moving_to: Option<NodeId>,
}

#[derive(Default)]
struct Files {
    /// The open journal files. `None` until they are opened, and while the broker owns them.
    log: Option<SegmentLog>,
    /// The journal index, built in advance to speed up a failover. Dropped when the log is
    /// truncated or reset.
    journal: Option<Arc<HomeJournal>>,
    /// True while the broker writes the files, and once the node is stopping. This copy then
    /// accepts no records from a primary.
    is_lent: bool,
    history: History,
    /// The ID of the newest replication stream from a primary. Only that stream may append.
    stream: u64,
    /// The record number that this copy must reach to have caught up with the primary. The
    /// [`FILLING`] marker file is removed then.
    complete_at: Option<u64>,
    /// The copy's entry in the account of the disk, while the newest stream lasts.
    account: Option<MirroredJournal>,
}

impl JournalCopy {
    pub(super) fn new(node: NodeId, dir: PathBuf) -> Self {
        let copy = Replica { node, run: rand::random() };
        #[cfg(feature = "mutants")]
        let copy =
            fail::eval("mutant::lost-tail-counts", |_| Replica { node, run: 0 }).unwrap_or(copy);
        let status = Mutex::new(CopyStatus { copy, position: Position::default(), active_in: 0 });
        Self {
            dir,
            files: Mutex::default(),
            status,
            handshake_epoch: AtomicU64::new(0),
            is_read: AtomicBool::new(false),
            failed_at: Mutex::default(),
            feeds: Mutex::default(),
            preparation: Preparation::default(),
            changed: Notify::new(),
            wishes: Mutex::default(),
        }
    }

    pub(super) fn status(&self) -> CopyStatus {
        *self.status.lock()
    }

    /// Returns the copy's status, or `None` until its files have been read at startup. Before that,
    /// the status would show too few records, although this copy may have more than any other.
    pub(super) fn known_status(&self) -> Option<CopyStatus> {
        self.is_read.load(Ordering::Acquire).then(|| self.status())
    }

    pub(super) fn note_failure(&self) {
        *self.failed_at.lock() = Some(Instant::now());
    }

    pub(super) fn is_fit(&self) -> bool {
        self.failed_at.lock().is_none_or(|at| at.elapsed() >= UNFIT_FOR)
    }

    pub(super) fn set_active_in(&self, epoch: u64) {
        self.status.lock().active_in = epoch;
    }

    pub(super) fn handshake_epoch(&self) -> u64 {
        self.handshake_epoch.load(Ordering::Acquire)
    }

    /// Opens the copy's files, if they exist.
    ///
    /// # Errors
    /// The files are damaged.
    pub(super) fn open(&self) -> Result<(), SegmentError> {
        let mut files = self.files.lock();
        let is_there = self.dir.exists() && !files.is_lent;
        let opened = if is_there { self.opened(&mut files).map(drop) } else { Ok(()) };
        self.is_read.store(true, Ordering::Release);
        opened
    }

    fn opened<'a>(&self, files: &'a mut Files) -> Result<&'a mut SegmentLog, SegmentError> {
        let log = match files.log.take() {
            Some(log) => log,
            None => {
                let log = HomeJournal::open_files(&self.dir)?;
                // Treat a missing epoch history, as after `spanmq repair`, as empty. This copy then
                // counts as less up to date than every other copy.
                let file = self.dir.join(HISTORY);
                let stored = match std::fs::read(&file) {
                    Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                        return Err(SegmentError::Io { action: "read", file, source });
                    }
                    read => read.unwrap_or_default(),
                };
                files.history = serde_json::from_slice(&stored).unwrap_or_default();
                self.status.lock().position = files.history.position(log.next());
                log
            }
        };
        Ok(files.log.insert(log))
    }

    /// Closes the files after a failed write, because their content is unknown until they are read
    /// again. Also changes the copy's random run ID, so that other nodes treat it as if its node
    /// had restarted.
    fn distrust(&self, files: &mut Files) {
        (files.log, files.journal) = (None, None);
        self.status.lock().copy.run = rand::random();
    }

    fn write_history(&self, files: &mut Files, history: History) -> Result<(), SegmentError> {
        if files.history != history {
            spanmq_segment::replace_file(&self.dir.join(HISTORY), &json(&history))?;
            files.history = history;
        }
        Ok(())
    }

    /// Stops mirroring and gives the files to the broker, which serves `epoch`. Fails if the
    /// copy's run ID, which changes when its files are reopened, no longer matches `run`.
    pub(super) fn begin(
        &self,
        epoch: u64,
        run: Replica,
    ) -> anyhow::Result<(Arc<HomeJournal>, History)> {
        let mut files = self.files.lock();
        ensure!(!files.is_lent && self.status().copy == run, "the copy was closed meanwhile");
        let next = self.opened(&mut files)?.next();
        let history = files.history.begin(epoch, next).context("a newer primary has started")?;
        self.write_history(&mut files, history.clone())?;
        let log = files.log.take().context("the copy is not open")?;
        files.account = None;
        (files.is_lent, files.stream) = (true, files.stream + 1);
        self.set_active_in(epoch);
        let journal =
            files.journal.take().unwrap_or_else(|| Arc::new(HomeJournal::of(log.reader())));
        journal.give_files(log);
        Ok((journal, history))
    }

    /// Returns the journal that [`Self::begin`] will give to the broker, unless the copy
    /// is truncated or closed first.
    pub(super) fn journal(&self) -> Option<Arc<HomeJournal>> {
        let mut files = self.files.lock();
        let reader = files.log.as_ref()?.reader();
        Some(files.journal.get_or_insert_with(|| Arc::new(HomeJournal::of(reader))).clone())
    }

    /// Frees the journal index that was built ahead of time.
    pub(super) fn forget_journal(&self) {
        let _freed_without_the_lock = self.files.lock().journal.take();
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files.lock().log.as_ref().map_or(0, SegmentLog::bytes_on_disk)
    }

    /// Resumes control of the files after the broker has stopped writing them.
    pub(super) fn end(&self, journal: &HomeJournal) {
        let mut files = self.files.lock();
        (files.is_lent, files.log) = (false, journal.take_files());
        match &files.log {
            Some(log) => self.status.lock().position = files.history.position(log.next()),
            None => self.distrust(&mut files),
        }
        self.set_active_in(0);
        self.preparation.asked.notify_one();
    }

    /// Notes that a primary of this epoch exists, which deposes an older one on this node.
    pub(super) fn note_epoch(&self, epoch: u64) {
        self.handshake_epoch.fetch_max(epoch, Ordering::AcqRel);
    }

    /// Handles the handshake of a primary. Returns the number of the new replication stream, and
    /// the next record that it expects. Unless `may_discard`, it refuses a primary that has none of this copy's records.
    pub(super) fn follow(&self, hello: &Hello, may_discard: bool) -> anyhow::Result<(u64, u64)> {
        self.note_epoch(hello.history.epoch());
        let mut files = self.files.lock();
        ensure!(!files.is_lent, "its node still serves this home, or is stopping");
        if let Err(error @ (SegmentError::Damaged { .. } | SegmentError::Gap { .. })) =
            self.opened(&mut files)
        {
            tracing::error!(%error, "a damaged copy is rebuilt from its primary");
            std::fs::remove_dir_all(&self.dir)?;
        }
        let own = self.opened(&mut files).map(|log| log.first()..log.next())?;
        let resume = files.history.resume(own.clone(), &hello.history, hello.records.clone());
        ensure!(
            may_discard || own.is_empty() || !matches!(resume, Resume::Reset(_)),
            "it has to set its old copy aside first"
        );
        if resume != Resume::Refuse && resume != Resume::Truncate(own.end) {
            files.journal = None;
        }
        let resumed = match resume {
            Resume::Refuse => bail!("it follows a newer primary, or a newer connection"),
            Resume::Truncate(next) => self.opened(&mut files)?.truncate_from(next).map(|()| next),
            Resume::Reset(next) => {
                // Clear the epoch history first, or a crash could leave an empty copy whose old
                // epochs make it appear up to date.
                self.write_history(&mut files, History::default())?;
                spanmq_segment::replace_file(&self.dir.join(FILLING), &[])?;
                self.opened(&mut files)?.reset(next).map(|()| next)
            }
        };
        (files.stream, files.account) = (files.stream + 1, None);
        self.set_active_in(0);
        let next = resumed.inspect_err(|_| self.distrust(&mut files))?;
        if hello.fsync {
            // The answer confirms all records, and the last stream may have ended with a failed sync.
            self.opened(&mut files)?.sync()?;
        }
        self.write_history(&mut files, hello.history.clone())?;
        files.complete_at = Some(hello.records.end);
        self.reached(&mut files, next);
        let mut status = self.status.lock();
        (status.position, status.active_in) = (files.history.position(next), files.history.epoch());
        Ok((files.stream, next))
    }

    /// Whether [`Self::append`] would do no more than one write: it need not wait for the files, open
    /// them, start a new one or delete an old one. Does not block.
    pub(super) fn only_appends(&self, append: &Append<'_>) -> bool {
        let Some(files) = self.files.try_lock() else { return false };
        files.log.as_ref().is_some_and(|log| !log.frees_file(append.keep))
            && !append.records.iter().any(|record| HomeJournal::starts_file(record))
    }

    /// Appends records from a replication stream. Returns the number of the next expected record.
    pub(super) fn append(
        &self,
        stream: u64,
        append: &Append<'_>,
        fsync: bool,
    ) -> anyhow::Result<u64> {
        let mut files = self.files.lock();
        ensure!(files.stream == stream, "it follows a newer primary");
        let log = self.opened(&mut files)?;
        ensure!(
            log.next() == append.from,
            "received record {} but expected {}",
            append.from,
            log.next()
        );
        let was_small = log.bytes_on_disk() < READ_AHEAD_FROM;
        let written = write(log, append, fsync);
        let bytes = log.bytes_on_disk();
        if let Some(account) = &mut files.account {
            account.set_file_bytes(bytes);
        }
        if was_small && bytes >= READ_AHEAD_FROM {
            self.preparation.asked.notify_one();
        }
        let next = written.inspect_err(|error| {
            // Close the files, unless the disk was merely full: their content is then known.
            if !error.is_no_space() {
                self.distrust(&mut files);
            }
        })?;
        debug_assert_eq!(next, append.from + append.records.len() as u64, "all records are stored");
        self.status.lock().position = files.history.position(next);
        self.reached(&mut files, next);
        Ok(next)
    }

    /// Whether [`Self::report`] would not wait for the files.
    pub(super) fn is_unlocked(&self) -> bool {
        !self.files.is_locked()
    }

    /// Enters what the primary of `home` reports into the account of the disk, and returns the answer.
    pub(super) fn report(
        &self,
        stream: u64,
        (space, home): (&DiskSpace, NodeId),
        used: &JournalUse,
    ) -> anyhow::Result<MirrorLimit> {
        let mut files = self.files.lock();
        ensure!(files.stream == stream, "it follows a newer primary");
        let bytes = files.log.as_ref().map_or(0, SegmentLog::bytes_on_disk);
        let account = files.account.get_or_insert_with(|| MirroredJournal::new(space, home, bytes));
        Ok(account.report(used))
    }

    fn reached(&self, files: &mut Files, next: u64) {
        if files.complete_at.take_if(|end| next >= *end).is_some() {
            // Ignore errors: the marker file exists only if the copy was rebuilt from scratch.
            let _ = std::fs::remove_file(self.dir.join(FILLING));
        }
    }

    /// Whether this copy is known to be incomplete.
    pub(super) fn is_partial(&self) -> bool {
        self.status().position.epoch == 0 || self.dir.join(FILLING).exists()
    }

    /// Marks the copy as inactive when its current replication stream ends.
    pub(super) fn unfollow(&self, stream: u64) {
        let mut files = self.files.lock();
        if files.stream == stream {
            files.account = None;
            self.set_active_in(0);
            self.changed.notify_one();
        }
    }

    /// Closes the files and forgets what they hold. Returns false if the copy is in use.
    fn empty(&self, files: &mut Files) -> bool {
        let is_free = self.status().active_in == 0 && !files.is_lent;
        if is_free {
            self.distrust(files);
            self.status.lock().position = Position::default();
        }
        is_free
    }

    /// Renames the copy's folder to `aside`, or creates that folder if there is none.
    pub(super) fn set_aside(&self, aside: &Path) -> anyhow::Result<()> {
        let mut files = self.files.lock();
        ensure!(self.empty(&mut files), "the copy is in use");
        spanmq_segment::create_private_dir(aside)?;
        if self.dir.exists() {
            std::fs::rename(&self.dir, aside)?;
        }
        let parents = [aside.parent(), self.dir.parent()].into_iter().flatten();
        Ok(parents.filter(|dir| dir.exists()).try_for_each(spanmq_segment::sync_dir)?)
    }

    /// Deletes the copy's files, unless the copy is in use.
    pub(super) fn delete(&self) {
        let mut files = self.files.lock();
        if !self.empty(&mut files) || !self.dir.exists() {
            return;
        }
        // Remove the epoch history first, so that a failover never prefers a half-deleted copy.
        let _ = std::fs::remove_file(self.dir.join(HISTORY));
        match std::fs::remove_dir_all(&self.dir) {
            Ok(()) => tracing::info!(dir = %self.dir.display(), "a spare copy was deleted"),
            Err(error) => {
                tracing::warn!(%error, dir = %self.dir.display(), "cannot delete a spare copy")
            }
        }
    }

    /// Closes the files cleanly at shutdown, so that the next start treats missing records as
    /// damage.
    pub(super) fn close(&self) {
        let mut files = self.files.lock();
        (files.is_lent, files.stream) = (true, files.stream + 1);
        self.set_active_in(0);
        let served = || self.feeds.lock().upgrade()?.journal.take_files();
        if let Some(Err(error)) = files.log.take().or_else(served).map(|mut log| log.close()) {
            tracing::warn!(%error, "cannot mark a session journal as cleanly closed");
        }
    }
}

fn write(log: &mut SegmentLog, append: &Append<'_>, fsync: bool) -> Result<u64, SegmentError> {
    for records in append.records.chunk_by(|_, next| !HomeJournal::starts_file(next)) {
        if records.first().is_some_and(|first| HomeJournal::starts_file(first)) {
            log.seal()?;
        }
        log.append_batch(records)?;
    }
    let purges = log.frees_file(append.keep);
    // Purge old records only after the records that replace them are synced to disk.
    if fsync || purges {
        log.sync()?;
    }
    if purges {
        log.purge_before(append.keep)?;
    }
    Ok(log.next())
}

#[cfg(test)]
mod tests;
