//! This node's copy of one journal: its files, and who may write them. Whatever touches files blocks.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use spanmq_mqtt::HomeJournal;
use spanmq_replica::{Append, History, Position, Resume, Standing};
use spanmq_segment::{SegmentError, SegmentLog};
use spanmq_state::{NodeId, Replica};

use super::feed::Feeds;
use super::preparation::Preparation;
use super::wire::{Answer, Hello, json};

/// File beside the segments that holds the [`History`].
const HISTORY: &str = "epochs.json";
/// An empty file that marks a copy that started over and has not caught up yet.
const FILLING: &str = "filling";
/// A node that failed at serving a home is not given it back for so long.
const UNFIT_FOR: Duration = Duration::from_secs(5);

pub(super) struct JournalCopy {
    dir: PathBuf,
    files: Mutex<Files>,
    /// Apart from `files`, so that nobody who asks waits for the disk.
    standing: Mutex<Standing>,
    /// The latest epoch that a server has greeted this copy with.
    greeted_in: AtomicU64,
    /// What is on disk has been looked at.
    is_read: AtomicBool,
    /// When this node last failed at serving it.
    failed_at: Mutex<Option<Instant>>,
    /// While this node serves.
    pub(super) feeds: Mutex<Weak<Feeds>>,
    pub(super) preparation: Preparation,
}

#[derive(Default)]
struct Files {
    /// None until they are opened, and while a broker has them.
    log: Option<SegmentLog>,
    /// What was read of them ahead of time. It goes when records that it may have read do.
    journal: Option<Arc<HomeJournal>>,
    /// Somebody else writes them, or the node stops.
    is_lent: bool,
    history: History,
    /// Number of the one stream that may append.
    stream: u64,
    /// Where that stream makes a copy with the mark [`FILLING`] whole.
    whole_at: Option<u64>,
}

impl JournalCopy {
    pub(super) fn new(node: NodeId, dir: PathBuf) -> Self {
        let copy = Replica { node, run: rand::random() };
        #[cfg(feature = "mutants")]
        let copy =
            fail::eval("mutant::lost-tail-counts", |_| Replica { node, run: 0 }).unwrap_or(copy);
        let standing = Mutex::new(Standing { copy, position: Position::default(), active_in: 0 });
        Self {
            dir,
            files: Mutex::default(),
            standing,
            greeted_in: AtomicU64::new(0),
            is_read: AtomicBool::new(false),
            failed_at: Mutex::default(),
            feeds: Mutex::default(),
            preparation: Preparation::default(),
        }
    }

    pub(super) fn standing(&self) -> Standing {
        *self.standing.lock()
    }

    /// None while the files are read at the start: they may hold more than any other copy.
    pub(super) fn known_standing(&self) -> Option<Standing> {
        self.is_read.load(Ordering::Acquire).then(|| self.standing())
    }

    pub(super) fn note_failure(&self) {
        *self.failed_at.lock() = Some(Instant::now());
    }

    pub(super) fn is_fit(&self) -> bool {
        self.failed_at.lock().is_none_or(|at| at.elapsed() >= UNFIT_FOR)
    }

    pub(super) fn set_active_in(&self, epoch: u64) {
        self.standing.lock().active_in = epoch;
    }

    pub(super) fn greeted_in(&self) -> u64 {
        self.greeted_in.load(Ordering::Acquire)
    }

    /// Reads what is on disk, if anything is.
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
                // Without one, as after `spanmq repair`, every other copy counts for more.
                let stored = std::fs::read(self.dir.join(HISTORY)).unwrap_or_default();
                files.history = serde_json::from_slice(&stored).unwrap_or_default();
                self.standing.lock().position = files.history.position(log.next());
                log
            }
        };
        Ok(files.log.insert(log))
    }

    /// After a failed write nobody knows what the files hold: they are read again, as another run.
    fn distrust(&self, files: &mut Files) {
        (files.log, files.journal) = (None, None);
        self.standing.lock().copy.run = rand::random();
    }

    fn write_history(&self, files: &mut Files, history: History) -> Result<(), SegmentError> {
        if files.history != history {
            spanmq_segment::replace_file(&self.dir.join(HISTORY), &json(&history))?;
            files.history = history;
        }
        Ok(())
    }

    /// The broker opens the files itself: they have never had copies.
    pub(super) fn lend_unopened(&self) {
        self.files.lock().is_lent = true;
        self.is_read.store(true, Ordering::Release);
    }

    /// Makes all records of such a journal those of the first epoch.
    pub(super) fn begin_first(&self) -> anyhow::Result<History> {
        let history = History::default().begin(1, 0).context("there is no first epoch")?;
        self.write_history(&mut self.files.lock(), history.clone())?;
        Ok(history)
    }

    /// Stops following, and lends the files to the broker that serves `epoch`, if they are still `run`.
    pub(super) fn begin(
        &self,
        epoch: u64,
        run: Replica,
    ) -> anyhow::Result<(Arc<HomeJournal>, History)> {
        let mut files = self.files.lock();
        ensure!(!files.is_lent && self.standing().copy == run, "the copy was closed meanwhile");
        let next = self.opened(&mut files)?.next();
        let history = files.history.begin(epoch, next).context("a later server has begun")?;
        self.write_history(&mut files, history.clone())?;
        let log = files.log.take().context("the copy is not open")?;
        (files.is_lent, files.stream) = (true, files.stream + 1);
        self.set_active_in(epoch);
        let journal =
            files.journal.take().unwrap_or_else(|| Arc::new(HomeJournal::of(log.reader())));
        journal.give_files(log);
        Ok((journal, history))
    }

    /// The journal that [`Self::begin`] will lend, unless the copy is cut or closed before.
    pub(super) fn journal(&self) -> Option<Arc<HomeJournal>> {
        let mut files = self.files.lock();
        let reader = files.log.as_ref()?.reader();
        Some(files.journal.get_or_insert_with(|| Arc::new(HomeJournal::of(reader))).clone())
    }

    /// Frees what was read ahead.
    pub(super) fn forget_journal(&self) {
        let _freed_without_the_lock = self.files.lock().journal.take();
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files.lock().log.as_ref().map_or(0, SegmentLog::bytes_on_disk)
    }

    /// Takes the files back from a broker.
    pub(super) fn end(&self, journal: &HomeJournal) {
        let mut files = self.files.lock();
        (files.is_lent, files.log) = (false, journal.take_files());
        match &files.log {
            Some(log) => self.standing.lock().position = files.history.position(log.next()),
            None => self.distrust(&mut files),
        }
        self.set_active_in(0);
    }

    /// Begins to follow a server; yields the number of its stream.
    pub(super) fn follow(&self, hello: &Hello) -> anyhow::Result<(u64, Answer)> {
        self.greeted_in.fetch_max(hello.history.epoch(), Ordering::AcqRel);
        let mut files = self.files.lock();
        ensure!(!files.is_lent, "its node still serves this home, or is stopping");
        if let Err(error @ (SegmentError::Damaged { .. } | SegmentError::Gap { .. })) =
            self.opened(&mut files)
        {
            tracing::error!(%error, "a damaged copy is made anew from its server");
            std::fs::remove_dir_all(&self.dir)?;
        }
        let own = self.opened(&mut files).map(|log| log.first()..log.next())?;
        let resume = files.history.resume(own.clone(), &hello.history, hello.records.clone());
        if resume != Resume::Refuse && resume != Resume::Truncate(own.end) {
            files.journal = None;
        }
        let resumed = match resume {
            Resume::Refuse => bail!("it follows a later server, or a later connection"),
            Resume::Truncate(next) => self.opened(&mut files)?.truncate_from(next).map(|()| next),
            Resume::Reset(next) => {
                // Or a crash would leave an empty copy that seems to be far ahead.
                self.write_history(&mut files, History::default())?;
                spanmq_segment::replace_file(&self.dir.join(FILLING), &[])?;
                self.opened(&mut files)?.reset(next).map(|()| next)
            }
        };
        files.stream += 1;
        self.set_active_in(0);
        let next = resumed.inspect_err(|_| self.distrust(&mut files))?;
        self.write_history(&mut files, hello.history.clone())?;
        files.whole_at = Some(hello.records.end);
        self.reached(&mut files, next);
        let mut standing = self.standing.lock();
        (standing.position, standing.active_in) =
            (files.history.position(next), files.history.epoch());
        Ok((files.stream, Answer::Follows { run: standing.copy.run, next }))
    }

    /// Writes what a stream has brought; yields the number behind the last record.
    pub(super) fn append(
        &self,
        stream: u64,
        append: &Append<'_>,
        fsync: bool,
    ) -> anyhow::Result<u64> {
        let mut files = self.files.lock();
        ensure!(files.stream == stream, "it follows a later server");
        let log = self.opened(&mut files)?;
        ensure!(
            log.next() == append.from,
            "record {} came where {} was due",
            append.from,
            log.next()
        );
        let next = write(log, append, fsync).inspect_err(|error| {
            // A write that found no room has left the files as they were.
            if !error.is_no_space() {
                self.distrust(&mut files);
            }
        })?;
        self.standing.lock().position = files.history.position(next);
        self.reached(&mut files, next);
        Ok(next)
    }

    fn reached(&self, files: &mut Files, next: u64) {
        if files.whole_at.take_if(|end| next >= *end).is_some() {
            // Most often there is none.
            let _ = std::fs::remove_file(self.dir.join(FILLING));
        }
    }

    /// Whether it is known to lack records.
    pub(super) fn is_partial(&self) -> bool {
        self.standing().position.epoch == 0 || self.dir.join(FILLING).exists()
    }

    /// A stream has ended.
    pub(super) fn unfollow(&self, stream: u64) {
        let files = self.files.lock();
        if files.stream == stream {
            self.set_active_in(0);
        }
    }

    /// Deletes a copy that nobody writes or needs any more.
    pub(super) fn delete(&self) {
        let mut files = self.files.lock();
        if self.standing().active_in > 0 || files.is_lent || !self.dir.exists() {
            return;
        }
        self.distrust(&mut files);
        self.standing.lock().position = Position::default();
        // First, so that what a crash leaves counts for nothing.
        let _ = std::fs::remove_file(self.dir.join(HISTORY));
        match std::fs::remove_dir_all(&self.dir) {
            Ok(()) => tracing::info!(dir = %self.dir.display(), "a spare copy was deleted"),
            Err(error) => tracing::warn!(%error, dir = %self.dir.display(), "a spare copy stays"),
        }
    }

    /// The node stops: whatever is missing at the next start is damage.
    pub(super) fn close(&self) {
        let mut files = self.files.lock();
        (files.is_lent, files.stream) = (true, files.stream + 1);
        self.set_active_in(0);
        let served = || self.feeds.lock().upgrade()?.journal.take_files();
        if let Some(Err(error)) = files.log.take().or_else(served).map(|mut log| log.close()) {
            tracing::warn!(%error, "the end of a session journal could not be noted");
        }
    }
}

fn write(log: &mut SegmentLog, append: &Append<'_>, fsync: bool) -> Result<u64, SegmentError> {
    log.append_batch(&append.records)?;
    let purges = log.frees_file(append.keep);
    // Old records go only when those that replace them would survive a power loss.
    if fsync || purges {
        log.sync()?;
    }
    if purges {
        log.purge_before(append.keep)?;
    }
    Ok(log.next())
}
