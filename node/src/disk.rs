//! The disk under the data folder: whether there is room, and whether the folder is still the one that
//! this node has opened. A full disk is told where it can be seen although nothing can be written:
//! `/readyz`, and an alarm that the node keeps to itself. Some room is kept back for the next start.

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
use spanmq_api::ports::OwnAlarm;
use spanmq_config::Config;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::{RaftNode, StartError};
use spanmq_supervisor::{Critical, Supervisor};

use crate::wiring::settings;

/// How often the disk is looked at.
const PERIOD: Duration = Duration::from_secs(1);
/// With less than this free the disk counts as full: files grow by such steps.
const ROOM_MIN: u64 = 1 << 20;
/// What a start writes although the disk is full: identity, vote, the first entries of a leader.
const RESERVE: usize = 2 << 20;
const RESERVE_FILE: &str = "reserve";
/// The alarm.
const NAME: &str = "disk_full";
const FULL: &str = "the disk is full: new clients and messages that must be kept are refused until \
                    there is room";

/// What one look has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DiskStatus {
    /// Bytes that may still be written, where the system tells.
    free: Option<u64>,
    /// The Raft log and the session journal take what comes.
    written: bool,
}

impl DiskStatus {
    fn is_full(self) -> bool {
        !self.written || self.free.is_some_and(|free| free < ROOM_MIN)
    }
}

/// What the node knows of its disk. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk(Arc<Mutex<Option<u64>>>);

impl Disk {
    /// Since when the disk is full, if it is.
    fn note(&self, look: DiskStatus, now_ms: u64) {
        let mut since = self.0.lock();
        match (look.is_full(), *since) {
            (true, None) => {
                tracing::error!(free = look.free, "{FULL}");
                *since = Some(now_ms);
            }
            (false, Some(_)) => {
                tracing::info!("the disk has room again");
                *since = None;
            }
            _ => {}
        }
    }

    /// # Errors
    /// A sentence for whoever asks whether the node is ready.
    pub(crate) fn ready(&self) -> Result<(), String> {
        self.0.lock().map_or(Ok(()), |_| Err(FULL.to_owned()))
    }

    pub(crate) fn alarms(&self) -> Vec<OwnAlarm> {
        let since = *self.0.lock();
        let alarm = |since_ms| OwnAlarm { name: NAME, message: FULL, since_ms };
        since.map(alarm).into_iter().collect()
    }

    /// Looks until the node stops, and ends it when its folder is gone.
    pub(crate) fn watch(
        dir: &Path,
        raft: &RaftNode,
        broker: &BrokerHandle,
        supervisor: &Supervisor,
    ) -> Self {
        let disk = Self::default();
        let folder = Arc::new(Folder::of(dir));
        let (raft, broker, kept) = (raft.clone(), broker.clone(), disk.clone());
        supervisor.spawn("disk", move || {
            let (raft, broker, kept) = (raft.clone(), broker.clone(), kept.clone());
            let folder = folder.clone();
            async move {
                loop {
                    let looking = folder.clone();
                    let free = tokio::task::spawn_blocking(move || looking.free());
                    let written = !raft.is_disk_full() && broker.keeps();
                    kept.note(
                        DiskStatus { free: free.await.ok().flatten(), written },
                        spanmq_clock::wall_ms(),
                    );
                    tokio::time::sleep(PERIOD).await;
                }
            }
        });
        disk
    }
}

/// The data folder as it was when the node had opened it.
struct Folder {
    dir: PathBuf,
    /// The lock of the running node: device and number.
    lock: Option<(u64, u64)>,
}

impl Folder {
    fn of(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), lock: lock_of(dir).ok() }
    }

    /// What is free, if the folder is still there. What this node writes into files without a name is
    /// lost with it, so it must not go on.
    fn free(&self) -> Option<u64> {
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
        statvfs(&self.dir).ok().map(|stat| stat.blocks_available() * stat.fragment_size())
    }
}

fn lock_of(dir: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(dir.join("raft").join("lock")).map(|lock| (lock.dev(), lock.ino()))
}

/// Makes the data folder, for nobody else's eyes (A8).
///
/// # Errors
/// Which folder cannot be used, and why.
pub(crate) fn private_dir(dir: &Path) -> anyhow::Result<()> {
    spanmq_segment::create_private_dir(dir)
        .with_context(|| format!("the data folder {} cannot be used", dir.display()))
}

/// Starts Raft; on a full disk with the room that was kept back for that, and when there is none, as
/// soon as there is.
///
/// # Errors
/// Whatever else keeps it from starting.
pub(crate) async fn start_raft(config: &Config) -> anyhow::Result<RaftNode> {
    let dir = &config.node.data_dir;
    let free = statvfs(dir).ok().map(|stat| stat.blocks_available() * stat.fragment_size());
    if free.is_some_and(|free| free < RESERVE as u64)
        && fs::remove_file(dir.join(RESERVE_FILE)).is_ok()
    {
        tracing::warn!(
            free,
            "the disk is nearly full; the node starts with the room it had kept back"
        );
    }
    let mut told = false;
    loop {
        match RaftNode::start(settings::raft(config)?) {
            Err(error) if is_no_space(&error) => {
                if !std::mem::replace(&mut told, true) {
                    let error = &error as &dyn Error;
                    tracing::error!(
                        error,
                        "the disk is full; free some space, the start waits for it"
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

fn is_no_space(error: &StartError) -> bool {
    let causes = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
    let mut kinds = causes.filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
    kinds.any(|kind| matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
}

/// Keeps room back for the next start: all of it, or what there is.
pub(crate) fn keep_reserve(dir: &Path) {
    let path = dir.join(RESERVE_FILE);
    if fs::metadata(&path).is_ok_and(|reserve| reserve.len() >= RESERVE as u64) {
        return;
    }
    let kept = File::create(&path).and_then(|mut file| {
        // Not zeros: some file systems store these in no room at all.
        let block: Vec<u8> = (0..64 << 10).map(|_| rand::random()).collect();
        (0..RESERVE / block.len()).try_for_each(|_| file.write_all(&block))
    });
    if let Err(error) = kept {
        tracing::debug!(%error, "less room than wanted is kept back for the next start");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_told_from_the_first_look_to_the_first_with_room() {
        let disk = Disk::default();
        let look = |free, written| DiskStatus { free: Some(free), written };
        disk.note(look(ROOM_MIN, true), 1);
        assert!(disk.ready().is_ok() && disk.alarms().is_empty());
        disk.note(look(ROOM_MIN - 1, true), 2);
        disk.note(look(1 << 40, false), 3);
        assert!(disk.ready().is_err_and(|why| why.contains("the disk is full")));
        assert_eq!(disk.alarms().iter().map(|alarm| alarm.since_ms).collect::<Vec<_>>(), [2]);
        disk.note(DiskStatus { free: None, written: true }, 4);
        assert!(disk.ready().is_ok() && disk.alarms().is_empty());
    }

    #[test]
    fn room_is_kept_back_once() {
        let dir = tempfile::tempdir().unwrap();
        keep_reserve(dir.path());
        let reserve = dir.path().join(RESERVE_FILE);
        let before = fs::metadata(&reserve).unwrap();
        assert_eq!(before.len(), RESERVE as u64);
        keep_reserve(dir.path());
        assert_eq!(fs::metadata(&reserve).unwrap().modified().unwrap(), before.modified().unwrap());
    }
}
