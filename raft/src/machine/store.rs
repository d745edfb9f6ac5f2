//! The implementation of openraft's state machine trait.

use std::{io, path::Path, sync::Arc};

use futures_util::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use spanmq_state::{
    Applied, Batch, Changes, MovablePayload, SnapshotDecoder, State, StoredPayload,
    view::{ViewReaderFactory, ViewWriter},
};
use tokio::sync::watch;

use super::build::{Current, SnapshotBuilder};
use super::dir::SnapshotDir;
use super::file::{self, SnapshotError};
use super::payloads::PayloadStore;
use super::replica::{Changed, Inner, Replica};
use crate::blocking;
use crate::fatal::{FatalCause, FatalHook};
use crate::log::{LogReader, is_withheld};
use crate::types::{
    Entry, LogId, Snapshot, SnapshotFile, SnapshotMeta, StoredMembership, TypeConfig,
};

/// Maximum size of a snapshot (C3).
pub(crate) const SNAPSHOT_BYTES_MAX: u64 = 16 << 30;

/// Number of buffered route view changes at which they are published to readers. One entry may
/// exceed it, because readers see an entry atomically. The limit bounds memory use, because the
/// buffers keep their peak capacity.
const BUFFERED_CHANGES_MAX: usize = 4_096;

/// The state and snapshot loaded from disk at startup.
pub(crate) struct Loaded {
    pub(crate) dir: SnapshotDir,
    state: State,
    snapshot: Option<Snapshot>,
}

impl Loaded {
    /// The membership stored in the snapshot.
    pub(crate) fn membership(&self) -> StoredMembership {
        self.snapshot.as_ref().map(|known| known.meta.last_membership.clone()).unwrap_or_default()
    }

    /// The last entry in the snapshot.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id)
    }
}

/// Loads the newest intact snapshot. The caller must check that it reaches the start of the log.
/// Its retained payloads are passed to `store` as they are read.
pub(crate) fn load_newest(
    path: &Path,
    store: impl Fn(Vec<MovablePayload>),
) -> Result<Loaded, SnapshotError> {
    let dir = SnapshotDir::open(path)?;
    for file in dir.newest_first()? {
        match read_state(&file, &store) {
            Ok((meta, state)) => {
                let snapshot = Some(Snapshot { meta, snapshot: SnapshotFile::open(&file)? });
                return Ok(Loaded { dir, state, snapshot });
            }
            Err(error) => {
                tracing::error!(%error, "a snapshot cannot be used; looking for an older one")
            }
        }
    }
    Ok(Loaded { dir, state: State::default(), snapshot: None })
}

/// Checks that a snapshot is intact, without keeping its retained payloads.
pub(crate) fn verify(path: &Path) -> Result<SnapshotMeta, SnapshotError> {
    read_state(path, discard).map(|(meta, _)| meta)
}

/// Frees the memory of retained payloads that will never be read, by replacing them with empty
/// ones.
pub(crate) fn discard(payloads: Vec<MovablePayload>) {
    let empty: Arc<dyn StoredPayload> = Arc::new(bytes::Bytes::new);
    payloads.iter().for_each(|payload| payload.move_to(empty.clone()));
}

/// Reads a snapshot into a new state, and passes the retained payloads of each chunk to `store`.
fn read_state(
    path: &Path,
    store: impl Fn(Vec<MovablePayload>),
) -> Result<(SnapshotMeta, State), SnapshotError> {
    let mut decoder = SnapshotDecoder::new(SNAPSHOT_BYTES_MAX);
    let meta = file::read(path, |chunk| {
        decoder.push(chunk).map_err(|error| error.to_string())?;
        store(decoder.take_payloads());
        Ok(())
    })?;
    let state = decoder.finish().map_err(|error| SnapshotError::Damaged {
        file: path.to_owned(),
        offset: 0,
        detail: error.to_string(),
    })?;
    Ok((meta, state))
}

/// Applies log entries. It is the only writer of the replicated state.
pub(crate) struct StateMachine {
    replica: Arc<Replica>,
    /// Writer of the route view. The mutex is never locked; it makes the type `Sync` for openraft.
    view: Mutex<ViewWriter>,
    log: LogReader,
    dir: SnapshotDir,
    payloads: Arc<PayloadStore>,
    current: Current,
    fatal: FatalHook,
    changes: Changes,
}

impl StateMachine {
    /// Returns the state machine, a read handle to its state, and a factory for readers of the
    /// route view.
    pub(crate) fn new(
        loaded: Loaded,
        log: LogReader,
        payloads: Arc<PayloadStore>,
        fatal: FatalHook,
    ) -> (Self, Arc<Replica>, ViewReaderFactory) {
        let (applied, membership) = match &loaded.snapshot {
            Some(snapshot) => (snapshot.meta.last_log_id, snapshot.meta.last_membership.clone()),
            None => (None, StoredMembership::default()),
        };
        let mut view = ViewWriter::new();
        view.rebuild(&loaded.state);
        let readers = view.factory();
        let replica = Replica::new(loaded.state, applied, membership);
        let machine = Self {
            replica: replica.clone(),
            view: Mutex::new(view),
            log,
            dir: loaded.dir,
            payloads,
            current: Arc::new(watch::Sender::new(loaded.snapshot)),
            fatal,
            changes: Changes::default(),
        };
        (machine, replica, readers)
    }

    /// Watches the newest snapshot that is both on disk and reflected in the state.
    pub(crate) fn snapshot(&self) -> watch::Receiver<Option<Snapshot>> {
        self.current.subscribe()
    }

    /// Returns the whole entry `id`. `ahead` is the rest of the last portion, and `end` limits the next.
    async fn fetch(
        &mut self,
        id: LogId,
        ahead: &mut std::vec::IntoIter<Entry>,
        end: u64,
    ) -> io::Result<Entry> {
        if let Some(entry) = ahead.find(|entry| entry.log_id == id) {
            return Ok(entry);
        }
        self.store_payloads(id.index).await?;
        *ahead = self.log.portion(id.index, end).await?.into_iter();
        // A committed entry is never truncated, and is purged only after it was applied.
        ahead.next().filter(|entry| entry.log_id == id).ok_or_else(|| {
            let text = format!("entry {id} is committed, but no longer in the log");
            self.fatal.stop(&FatalCause::Invariant(text.clone()));
            io::Error::other(text)
        })
    }

    /// Passes new retained payloads to their store. If the log has a backlog from index `next` on,
    /// waits for that store, because reading the log is faster than writing them.
    async fn store_payloads(&mut self, next: u64) -> io::Result<()> {
        self.payloads.add(std::mem::take(&mut self.changes.payloads));
        if self.payloads.is_behind() && !spanmq_host::is_simulated() && self.log.has_backlog(next) {
            let payloads = self.payloads.clone();
            spanmq_host::spawn_blocking(move || payloads.write_excess()).await?;
        }
        Ok(())
    }

    fn apply_entry(&mut self, entry: Entry) -> io::Result<Applied> {
        let id = entry.log_id;
        let nothing = Applied { index: id.index, replies: Vec::new() };
        match entry.payload {
            EntryPayload::Blank => self.replica.advance(id, None),
            EntryPayload::Membership(membership) => {
                self.replica.advance(id, Some(StoredMembership::new(Some(id), membership)));
            }
            EntryPayload::Normal(batch) => {
                self.check_version(id, &batch)?;
                let earlier = self.changes.view.len();
                let replies = self.replica.apply(id, &batch, &mut self.changes);
                let events = std::mem::take(&mut self.changes.events);
                self.replica.notify(events, &self.changes.view[earlier..]);
                return Ok(Applied { index: id.index, replies });
            }
        }
        Ok(nothing)
    }

    /// Publishes the buffered view changes, up to log index `index`, to readers.
    fn publish_view(&mut self, index: u64) {
        self.view.get_mut().absorb(self.changes.view.drain(..), index);
        // Release the extra capacity that a large entry needed.
        self.changes.view.shrink_to(BUFFERED_CHANGES_MAX);
    }

    /// Stops the node if the batch has an unsupported version. Skipping it would make this node's
    /// state diverge from the others' (P9).
    fn check_version(&self, id: LogId, batch: &Batch) -> io::Result<()> {
        if batch.is_supported() {
            return Ok(());
        }
        let text = format!(
            "entry {} has command version {}, which this program does not know; install the newer \
             version that the other members run",
            id.index, batch.version
        );
        self.fatal.stop(&FatalCause::Invariant(text.clone()));
        Err(io::Error::other(text))
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok(self.replica.with_inner(|inner| (inner.applied, inner.membership.clone())))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        // Lets tests pause applying while replication continues, so that this node lags silently.
        blocking::fail_point("raft::apply").await;
        let (mut replies, mut changed) = (Vec::new(), Changed::default());
        let entries: Vec<_> = entries.try_collect().await?;
        let Some(last) = entries.last().map(|(entry, _)| entry.log_id.index) else { return Ok(()) };
        let mut ahead = Vec::new().into_iter();
        for (count, (mut entry, responder)) in (1_u64..).zip(entries) {
            if is_withheld(&entry) {
                entry = self.fetch(entry.log_id, &mut ahead, last + 1).await?;
            }
            changed.configuration |= match &entry.payload {
                EntryPayload::Normal(batch) => batch.configures(),
                EntryPayload::Blank | EntryPayload::Membership(_) => true,
            };
            let applied = self.apply_entry(entry)?;
            changed.routes |= !self.changes.view.is_empty();
            if self.changes.view.len() >= BUFFERED_CHANGES_MAX {
                self.publish_view(applied.index);
            }
            replies.extend(responder.map(|responder| (applied, responder)));
            if count % 16 == 0 {
                tokio::task::yield_now().await;
            }
        }
        self.publish_view(last);
        self.store_payloads(last + 1).await?;
        self.replica.published(changed);
        // Reply last, so that a proposer finds its change in every view.
        for (applied, responder) in replies {
            responder.send(applied);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let (dir, current) = (self.dir.clone(), self.current.clone());
        SnapshotBuilder::new(dir, current, self.replica.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        tracing::info!(%meta, "installing a snapshot");
        blocking::fail_point("raft::install").await;
        let (meta, dir, payloads) = (meta.clone(), self.dir.clone(), self.payloads.clone());
        let installed = spanmq_host::spawn_blocking(move || {
            let (meta_inside, state) =
                read_state(&snapshot.path, |new| payloads.add_and_wait(new))?;
            let path = dir.path_of(&meta);
            let file = if snapshot.path == path {
                snapshot
            } else {
                file::publish(&snapshot.path, &path)?
            };
            if meta_inside.last_log_id != meta.last_log_id {
                let detail = "its last entry differs from the announced one".to_owned();
                return Err(SnapshotError::Damaged { file: path, offset: 0, detail });
            }
            Ok((Snapshot { meta, snapshot: file }, state))
        })
        .await
        .map_err(io::Error::from)
        .and_then(|read| read.map_err(io::Error::other));
        let (snapshot, state) = installed.inspect_err(|error| {
            self.fatal.stop(&FatalCause::Invariant(format!("installing a snapshot: {error}")));
        })?;
        self.view.get_mut().rebuild(&state);
        let (applied, membership) =
            (snapshot.meta.last_log_id, snapshot.meta.last_membership.clone());
        self.replica.replace(Inner { state, applied, membership });
        self.current.send_replace(Some(snapshot));
        let dir = self.dir.clone();
        if let Ok(Err(error)) = spanmq_host::spawn_blocking(move || dir.retain_newest()).await {
            tracing::warn!(%error, "cannot delete old snapshots");
        }
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.current.borrow().clone())
    }
}
