//! Opens the Raft log, and refuses one that has lost synced data.

use std::{path::Path, path::PathBuf, sync::Arc};

use parking_lot::Mutex;
use spanmq_segment::{Faults, SegmentError, SegmentLog, SegmentOptions};

use super::{
    LogStore,
    marks::{self, Hint, MarkError},
    reader::LogReader,
    view::View,
    writer::{self, Committed, LogFiles, Writer},
};
use crate::{
    codec,
    fatal::FatalHook,
    types::{Entry, LogId, Vote},
};

/// Storage settings of the Raft log.
#[derive(Clone)]
pub(crate) struct LogOptions {
    /// Maximum size of a segment file. A short log has smaller ones. Default: 8 MiB.
    pub(crate) segment_bytes: u64,
    /// Preallocation step of segment files. Default: 1 MiB; a sync that does not grow the file is
    /// 2–3 times faster.
    pub(crate) preallocate_bytes: u64,
    /// Limit on the encoded size of the newest entries cached in memory.
    /// Default: 2 MiB, the size of one replication request.
    pub(crate) cache_bytes_max: usize,
    /// Limit on the memory that their commands take beyond that size, which is several times as much for
    /// those of sessions. Default: a 64th of the node's memory.
    pub(crate) cache_overhead_max: usize,
    pub(crate) faults: Arc<dyn Faults>,
    pub(crate) fatal: FatalHook,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 8 << 20,
            preallocate_bytes: 1 << 20,
            cache_bytes_max: 2 << 20,
            cache_overhead_max: usize::try_from(spanmq_host::memory_limit() / 64)
                .unwrap_or(usize::MAX),
            faults: spanmq_segment::default_faults(),
            fatal: FatalHook::default(),
        }
    }
}

/// Why the log cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogOpenError {
    #[error(transparent)]
    Segments(#[from] SegmentError),
    #[error(transparent)]
    Mark(#[from] MarkError),
    #[error("cannot open {}", .0.display())]
    Hint(PathBuf, #[source] std::io::Error),
    #[error(
        "the Raft log in {} ends before entry {next}, but entry {synced} was synced; run `spanmq \
         repair --data-dir DIR` with this node's data folder to see what can be saved, and how",
        dir.display()
    )]
    Shortened { dir: PathBuf, next: u64, synced: u64 },
    #[error(
        "entry {index} of the Raft log in {} cannot be decoded; use the program version that \
         wrote it, or remove this node from the cluster, empty its data directory and join again",
        dir.display()
    )]
    Undecodable {
        dir: PathBuf,
        index: u64,
        #[source]
        source: codec::CodecError,
    },
    #[error("cannot start the log thread")]
    Thread(#[source] std::io::Error),
}

impl LogStore {
    /// Opens the log in `dir` and starts its thread.
    pub(crate) fn open(dir: &Path, options: &LogOptions) -> Result<Self, LogOpenError> {
        spanmq_segment::create_private_dir(dir)?;
        let hint = |name: &str| {
            let path = dir.join(name);
            Hint::open(&path).map_err(|error| LogOpenError::Hint(path, error))
        };
        let files = LogFiles {
            vote: dir.join("vote"),
            purged: dir.join("purged"),
            synced: hint("synced")?,
            committed: hint("committed")?,
        };
        let vote: Option<Vote> = marks::read(&files.vote)?;
        let purged: Option<LogId> = marks::read(&files.purged)?;
        let committed: Option<Option<LogId>> = files.committed.read();
        let segments = open_segments(dir, options, &files, purged)?;
        let last = last_entry(dir, &segments)?.or(purged);
        let reader = segments.reader();
        let cache_max = (options.cache_bytes_max, options.cache_overhead_max);
        let view = Arc::new(Mutex::new(View::new(last, purged, cache_max)));
        // Ignore a stored commit position beyond the last entry. It is written without a sync, so
        // after a crash it may be ahead of the log.
        let committed = committed.flatten().filter(|id| Some(*id) <= last);
        let committed = Arc::new(Mutex::new(Committed { last: committed, is_watched: false }));
        let (jobs, thread) = writer::start(Writer {
            segments,
            segment_bytes_max: options.segment_bytes,
            files,
            view: view.clone(),
            committed: committed.clone(),
            fatal: options.fatal.clone(),
        })
        .map_err(LogOpenError::Thread)?;
        let vote = Arc::new(Mutex::new(vote));
        let reader = LogReader { view, vote, segments: reader, fatal: options.fatal.clone() };
        Ok(Self::new(reader, jobs, thread, committed))
    }
}

fn open_segments(
    dir: &Path,
    options: &LogOptions,
    files: &LogFiles,
    purged: Option<LogId>,
) -> Result<SegmentLog, LogOpenError> {
    let first = purged.map_or(0, |id| id.index + 1);
    let segment_options = SegmentOptions {
        segment_bytes: options.segment_bytes,
        preallocate_bytes: options.preallocate_bytes,
        first_sequence: first,
        syncs_in_background: false,
        ..SegmentOptions::default()
    };
    let (mut segments, report) =
        SegmentLog::open_with(&dir.join("log"), segment_options, options.faults.clone())?;
    tracing::info!(
        segments = report.segments,
        records = report.records,
        first,
        next = segments.next(),
        torn_bytes = report.torn.as_ref().map_or(0, |torn| torn.bytes),
        "raft log opened"
    );
    // Refuse to start if a synced entry is missing: the node may have acknowledged it, and must not
    // vote without it.
    if let Some(synced) = files.synced.read::<LogId>()
        && synced.index >= segments.next()
        && synced.index >= first
    {
        let next = segments.next();
        return Err(LogOpenError::Shortened { dir: dir.into(), next, synced: synced.index });
    }
    if segments.next() < first {
        // Finish the purge: the node crashed after recording it but before removing the entries.
        segments.reset(first)?;
    }
    segments.purge_before(first)?;
    Ok(segments)
}

fn last_entry(dir: &Path, segments: &SegmentLog) -> Result<Option<LogId>, LogOpenError> {
    let Some(index) = segments.next().checked_sub(1) else { return Ok(None) };
    let Some(bytes) = segments.read(index)? else { return Ok(None) };
    let entry: Entry = codec::decode(&bytes).map_err(|source| LogOpenError::Undecodable {
        dir: dir.into(),
        index,
        source,
    })?;
    Ok(Some(entry.log_id))
}
