//! Reads entries: the newest from memory, older ones from the segments.
//!
//! openraft counts entries, not bytes, when it reads them to apply them or to find the membership. So
//! these reads *withhold* the commands, and the state machine fetches them in portions (decision 90).

use std::{
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::Arc,
};

use futures_util::{Stream, stream};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use spanmq_segment::SegmentReader;
use spanmq_state::Batch;

use super::view::View;
use crate::{
    codec,
    fatal::{FatalCause, FatalHook},
    types::{Entry, TypeConfig, Vote},
};

/// Target size of one read, and so of one replication request. A frame may hold 16 MiB, and a single
/// entry is at most 8 MiB.
const PORTION_BYTES: usize = 2 << 20;
/// The version of the batch that replaces withheld commands. No program applies it, so a node would
/// stop instead of skipping them.
const WITHHELD_VERSION: u16 = 0;

/// Whether the commands of an entry must be read with [`LogReader::portion`].
pub(crate) fn is_withheld(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(batch) if batch.version == WITHHELD_VERSION)
}

fn withhold(mut entry: Entry) -> Entry {
    if let EntryPayload::Normal(batch) = &mut entry.payload {
        *batch = Batch { version: WITHHELD_VERSION, commands: Arc::default() };
    }
    entry
}

/// Reads log entries. Cheap to clone; each replication stream has its own.
#[derive(Clone)]
pub(crate) struct LogReader {
    pub(super) view: Arc<Mutex<View>>,
    /// The current vote, as read when the log was opened or saved since.
    pub(super) vote: Arc<Mutex<Option<Vote>>>,
    pub(super) segments: SegmentReader,
    pub(super) fatal: FatalHook,
}

impl LogReader {
    /// Whether the entries from `from` on fill more than two portions.
    pub(crate) fn has_backlog(&self, from: u64) -> bool {
        let next = self.view.lock().next();
        self.segments.bytes_between(from, next) > 2 * PORTION_BYTES as u64
    }

    /// Reads all existing entries in `range`. Only the first `whole` portions have their commands.
    async fn outline(&self, range: impl RangeBounds<u64>, whole: usize) -> io::Result<Vec<Entry>> {
        let mut from = match range.start_bound() {
            Bound::Included(at) => *at,
            Bound::Excluded(at) => at.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(at) => at.saturating_add(1),
            Bound::Excluded(at) => *at,
            Bound::Unbounded => u64::MAX,
        };
        let (mut entries, mut portions) = (Vec::new(), 0);
        loop {
            let more = self.portion(from, to).await?;
            let Some(last) = more.last() else { return Ok(entries) };
            (from, portions) = (last.log_id.index + 1, portions + 1);
            let is_whole = portions <= whole;
            entries.extend(more.into_iter().map(|it| if is_whole { it } else { withhold(it) }));
        }
    }

    /// Reads the first existing entries in `from..to`: about [`PORTION_BYTES`], but at least one.
    pub(crate) async fn portion(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let (from, to, cached_from) = {
            let view = self.view.lock();
            let (from, to) = (from.max(view.first()), to.min(view.next()));
            if from >= to {
                return Ok(Vec::new());
            }
            if from >= view.cached_from() {
                return Ok(view.cached(from, to, PORTION_BYTES));
            }
            (from, to, view.cached_from())
        };
        let reader = self.clone();
        let end = to.min(cached_from);
        let found = spanmq_host::spawn_blocking(move || reader.read_segments(from, end)).await??;
        if found.is_empty() {
            // The requested range starts before the first entry on disk; return the cached part.
            let view = self.view.lock();
            return Ok(view.cached(view.cached_from().max(from), to, PORTION_BYTES));
        }
        Ok(found)
    }

    fn read_segments(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let records = self
            .segments
            .read_range(from, to, PORTION_BYTES as u64)
            .map_err(|error| self.stop(from, &error))?;
        let mut entries = Vec::with_capacity(records.len());
        for (index, bytes) in (from..).zip(records) {
            let entry: Entry = codec::decode(&bytes).map_err(|error| self.stop(index, &error))?;
            entries.push(entry);
        }
        Ok(entries)
    }

    /// Stops the node because a stored entry cannot be read. Any result returned to openraft would
    /// be wrong (openraft issue 1795).
    fn stop(&self, index: u64, error: &impl std::error::Error) -> io::Error {
        let text = format!("raft log: reading entry {index}: {error}");
        self.fatal.stop(&FatalCause::Invariant(text.clone()));
        io::Error::other(text)
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        // A start reads 64 entries at a time. If these are small, it need not read them twice.
        self.outline(range, 1).await
    }

    /// openraft queues up to 1,024 results of this for the state machine.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend {
        let (entries, error) = match self.outline(range, 0).await {
            Ok(entries) => (entries, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        stream::iter(entries.into_iter().map(Ok).chain(error.map(Err)))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(*self.vote.lock())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.portion(start, end).await
    }
}
