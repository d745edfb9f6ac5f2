//! Monitors the data folder: whether its disk has free space, and whether the folder was removed or
//! replaced. A full disk is reported in ways that need no write: `/readyz`, and an alarm that is
//! kept in memory. Some disk space is reserved for the next start.

pub(crate) mod warning;

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use spanmq_api::ports::LocalAlarm;
use spanmq_config::Config;
use spanmq_host::spawn_blocking;
use spanmq_linking::Linking;
use spanmq_mqtt::BrokerHandle;
use spanmq_mqtt::metrics::Gauge;
use spanmq_raft::RaftNode;
use spanmq_segment::{DiskSpace, DiskUsage};
use spanmq_state::AlarmKind;
use spanmq_supervisor::{Critical, Supervisor, next_tick};

use crate::settings;

/// Interval between disk checks.
const PERIOD: Duration = Duration::from_secs(1);
/// Interval between updates of the early warning.
const WARNING_PERIOD: Duration = Duration::from_secs(3);
/// The disk counts as full with less free space than this, because files grow in steps of this
/// size.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// Bytes reserved for the writes that a start needs even on a full disk: identity, vote, and a
/// leader's first log entries.
const RESERVE: usize = 2 << 20;
const RESERVE_FILE: &str = "reserve";
const FULL: &str = "the disk is full: new clients and messages that must be kept are refused until \
                    space is freed";
const UNREADABLE: &str = "the disk fails reads: messages that are queued for sessions are kept, and \
                          wait until it works again; check the disk, or drain this node";

/// The result of one disk check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DiskStatus {
    /// Free bytes, if the operating system reports them.
    free: Option<u64>,
    /// Whether writes to the Raft log and the session journal succeed.
    is_writable: bool,
}

impl DiskStatus {
    fn is_full(self) -> bool {
        !self.is_writable || self.free.is_some_and(|free| free < FREE_BYTES_MIN)
    }
}

/// The findings of the checks. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    /// The Unix time in milliseconds since which the disk has been full, if it is.
    full_since: Arc<Mutex<Option<u64>>>,
    /// The same for read errors in a session journal.
    unreadable_since: Arc<Mutex<Option<u64>>>,
    warning: Arc<Mutex<Vec<String>>>,
}

impl Disk {
    /// Records the result of a check, and logs when the disk fills up or recovers.
    fn note(&self, status: DiskStatus, now_ms: u64) {
        let mut since = self.full_since.lock();
        match (status.is_full(), *since) {
            (true, None) => {
                tracing::error!(free = status.free, "{FULL}");
                *since = Some(now_ms);
            }
            (false, Some(_)) => {
                tracing::info!("the disk has free space again");
                *since = None;
            }
            _ => {}
        }
    }

    fn note_reads(&self, are_failing: bool, now_ms: u64) {
        let mut since = self.unreadable_since.lock();
        *since = are_failing.then(|| since.unwrap_or(now_ms));
    }

    /// Checks, for the readiness probe, that the disk is not full.
    ///
    /// # Errors
    /// The reason that the probe reports, if the disk is full.
    pub(crate) fn ready(&self) -> Result<(), String> {
        self.full_since.lock().map_or(Ok(()), |_| Err(FULL.to_owned()))
    }

    pub(crate) fn alarms(&self) -> Vec<LocalAlarm> {
        let full = self.full_since.lock().map(|since_ms| (FULL, since_ms));
        let unreadable = self.unreadable_since.lock().map(|since_ms| (UNREADABLE, since_ms));
        let alarm = |(message, since_ms): (&str, u64)| LocalAlarm {
            name: AlarmKind::DiskFull.name(),
            message: message.into(),
            since_ms,
        };
        full.or(unreadable).map(alarm).into_iter().collect()
    }

    /// The details of the early warning; empty while the disk has enough space.
    pub(crate) fn warning(&self) -> Vec<String> {
        self.warning.lock().clone()
    }

    /// Starts checking the disk periodically. Exits the process if the data folder disappears.
    pub(crate) fn watch(
        config: &Config,
        space: &DiskSpace,
        raft: &RaftNode,
        broker: &BrokerHandle,
        linking: &Arc<Linking>,
        supervisor: &Supervisor,
    ) -> Self {
        let monitor = Arc::new(Monitor {
            disk: Self::default(),
            folder: Folder::of(&config.node.data_dir),
            space: space.clone(),
            raft: raft.clone(),
            broker: broker.clone(),
            linking: linking.clone(),
        });
        let (disk, warner) = (monitor.disk.clone(), monitor.clone());
        supervisor.spawn("disk", move || monitor.clone().measure());
        supervisor.spawn("disk warning", move || warner.clone().warn());
        disk
    }
}

/// What the periodic checks need.
struct Monitor {
    disk: Disk,
    folder: Folder,
    space: DiskSpace,
    raft: RaftNode,
    broker: BrokerHandle,
    linking: Arc<Linking>,
}

impl Monitor {
    async fn measure(self: Arc<Self>) {
        let (metrics, space) = (self.broker.metrics(), &self.space);
        let set = |gauge: &Gauge, bytes: u64| gauge.add(bytes.cast_signed() - gauge.get());
        loop {
            space.set_snapshot_bytes(self.raft.state().retained().bytes());
            let monitor = self.clone();
            let usage = spawn_blocking(move || {
                monitor.folder.exit_if_gone();
                monitor.space.measure()
            });
            let free = usage.await.ok().flatten().map(|usage| usage.free);
            let is_writable = !self.raft.is_disk_full() && self.broker.keeps();
            self.disk.note(DiskStatus { free, is_writable }, spanmq_clock::wall_ms());
            self.disk.note_reads(self.broker.has_unreadable_journal(), spanmq_clock::wall_ms());
            self.linking.set_disk_full(self.disk.ready().is_err());
            set(&metrics.retained_disk_bytes, self.raft.payloads().stored_bytes());
            set(&metrics.disk_free_bytes, free.unwrap_or(0));
            set(&metrics.disk_reserve_bytes, space.reserve());
            metrics.disk_refused.add(space.refusals().saturating_sub(metrics.disk_refused.get()));
            next_tick(PERIOD).await;
        }
    }

    /// Frees the files of idle link buffers, and keeps the early warning up to date. This can wait
    /// for the disk and for the workers, so it has its own task.
    async fn warn(self: Arc<Self>) {
        loop {
            let monitor = self.clone();
            let found = spawn_blocking(move || {
                monitor.linking.reclaim_disk_space();
                let (usage, reserve) = (monitor.space.measure()?, monitor.space.reserve());
                let uses = warning::may_be_due(usage, reserve)
                    .then(|| warning::uses(&monitor.folder.dir))?;
                let is_due = warning::is_due(usage, reserve, uses.values().sum());
                (is_due || monitor.space.is_closed()).then_some(((usage, reserve), uses))
            });
            let mut details = Vec::new();
            if let Ok(Some((usage, uses))) = found.await {
                let queues = self.broker.largest_queues(warning::NAMED_MAX).await;
                details = warning::details(usage, uses, &queues);
            }
            *self.disk.warning.lock() = details;
            tokio::time::sleep(WARNING_PERIOD).await;
        }
    }
}

/// Opens the account of the data folder's disk.
pub(crate) fn space(config: &Config) -> DiskSpace {
    let dir = config.node.data_dir.clone();
    let reserve = config.limits.disk_reserve.map(|size| size.0);
    let space = DiskSpace::new(reserve, move || usage_of(&dir));
    space.set_backlog_percent(config.limits.backlog_disk_percent);
    space
}

fn usage_of(dir: &Path) -> Option<DiskUsage> {
    let stat = statvfs(dir).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
    Some(DiskUsage { capacity: bytes(stat.blocks()), free: bytes(stat.blocks_available()) })
}

/// Identifies the data folder that the node opened, to detect its removal or replacement.
struct Folder {
    dir: PathBuf,
    /// Device and inode number of the node's lock file.
    lock: Option<(u64, u64)>,
}

impl Folder {
    fn of(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), lock: lock_of(dir).ok() }
    }

    /// Exits the process if the folder was removed or replaced, because data written to unlinked
    /// files would be lost.
    fn exit_if_gone(&self) {
        let now = lock_of(&self.dir);
        let is_gone = match (&now, self.lock) {
            (Ok(now), Some(before)) => *now != before,
            (Err(error), Some(_)) => error.kind() == io::ErrorKind::NotFound,
            (_, None) => false,
        };
        if is_gone {
            let folder = self.dir.display();
            Critical("the node")
                .end(&format!("has lost its data folder {folder}, which was removed or replaced"));
        }
    }
}

/// Ends the node, because only a restart can find out what the file holds now.
pub(crate) fn exit_after_failed_sync(file: &Path, error: &io::Error) {
    let file = file.display();
    Critical("the disk").end(&format!("has failed to sync {file}: {error}; check the disk"));
}

fn lock_of(dir: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(dir.join("raft").join("lock")).map(|lock| (lock.dev(), lock.ino()))
}

/// Creates the data folder, accessible only to its owner (A8).
///
/// # Errors
/// The folder cannot be used; the error gives its path and the cause.
pub(crate) fn private_dir(dir: &Path) -> anyhow::Result<()> {
    spanmq_segment::create_private_dir(dir)
        .with_context(|| format!("the data folder {} cannot be used", dir.display()))
}

/// Starts Raft. On a full disk, releases the reserved space first. If that is not enough, retries
/// until space is available.
///
/// # Errors
/// Any startup error other than a full disk.
pub(crate) async fn start_raft(config: &Config) -> anyhow::Result<RaftNode> {
    let dir = &config.node.data_dir;
    let free = usage_of(dir).map(|usage| usage.free);
    if free.is_some_and(|free| free < RESERVE as u64)
        && fs::remove_file(dir.join(RESERVE_FILE)).is_ok()
    {
        tracing::warn!(
            free,
            "the disk is nearly full; the node starts by using its reserved space"
        );
    }
    let mut is_reported = false;
    loop {
        match RaftNode::start(settings::raft(config)?) {
            Err(error) if is_no_space(&error) => {
                if !std::mem::replace(&mut is_reported, true) {
                    let error = &error as &dyn Error;
                    tracing::error!(
                        error,
                        "the disk is full; free some space, and the node will start"
                    );
                    crate::systemd::ready(&format!(
                        "not serving yet: the disk of {} is full; free some space",
                        dir.display()
                    ));
                }
                tokio::time::sleep(PERIOD).await;
            }
            started => return Ok(started?),
        }
    }
}

pub(crate) fn is_no_space(error: &(dyn Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    let mut kinds = causes.filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
    kinds.any(|kind| matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
}

/// Writes the file that reserves disk space for the next start, or as much of it as fits.
pub(crate) fn keep_reserve(dir: &Path) {
    let path = dir.join(RESERVE_FILE);
    if fs::metadata(&path).is_ok_and(|reserve| reserve.len() >= RESERVE as u64) {
        return;
    }
    let kept = File::create(&path).and_then(|mut file| {
        // Use random bytes, because some file systems allocate no space for zeros.
        let mut block = vec![0_u8; 64 << 10];
        rand::fill(&mut block[..]);
        (0..RESERVE / block.len()).try_for_each(|_| file.write_all(&block))
    });
    if let Err(error) = kept {
        tracing::debug!(%error, "cannot reserve enough disk space for the next start");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_is_reported_until_space_is_available_again() {
        let disk = Disk::default();
        let status = |free, is_writable| DiskStatus { free: Some(free), is_writable };
        disk.note(status(FREE_BYTES_MIN, true), 1);
        assert!(disk.ready().is_ok() && disk.alarms().is_empty());
        disk.note(status(FREE_BYTES_MIN - 1, true), 2);
        disk.note(status(1 << 40, false), 3);
        assert!(disk.ready().is_err_and(|why| why.contains("the disk is full")));
        assert_eq!(disk.alarms().iter().map(|alarm| alarm.since_ms).collect::<Vec<_>>(), [2]);
        disk.note(DiskStatus { free: None, is_writable: true }, 4);
        assert!(disk.ready().is_ok() && disk.alarms().is_empty());
    }

    #[test]
    fn read_errors_raise_the_alarm_but_leave_the_node_ready() {
        let disk = Disk::default();
        (1..3).for_each(|now_ms| disk.note_reads(true, now_ms));
        assert!(disk.ready().is_ok() && disk.alarms()[0].since_ms == 1);
        disk.note_reads(false, 3);
        assert!(disk.alarms().is_empty());
    }

    #[test]
    fn file_that_reserves_disk_space_is_not_rewritten_if_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        keep_reserve(dir.path());
        let reserve = dir.path().join(RESERVE_FILE);
        let before = fs::metadata(&reserve).unwrap();
        assert_eq!(before.len(), RESERVE as u64);
        keep_reserve(dir.path());
        assert_eq!(fs::metadata(&reserve).unwrap().modified().unwrap(), before.modified().unwrap());
    }
}
