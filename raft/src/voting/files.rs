//! The two files of `voting`.
//!
//! ```text
//! raft/restored   exists while this node is restored and has not caught up; synced
//! raft/progress   the latest committed entry of each other voter; not synced
//! ```

use std::{collections::BTreeMap, fs::File, io, path::Path, path::PathBuf};

use spanmq_membership::LogPosition;

use crate::identity::DataDir;
use crate::log::marks;
use crate::types::NodeId;

/// The paths of the files, and their content as last read or written.
pub(super) struct Files {
    restored_path: PathBuf,
    progress_path: PathBuf,
    is_restored: bool,
    stored: BTreeMap<NodeId, LogPosition>,
}

impl Files {
    pub(super) fn open(dir: &DataDir) -> Self {
        let (restored_path, progress_path) = (dir.join("restored"), dir.join("progress"));
        // A power loss may damage this file. The next reports replace its content.
        let stored = marks::read(&progress_path).ok().flatten().unwrap_or_default();
        Self { is_restored: restored_path.exists(), stored, restored_path, progress_path }
    }

    pub(super) fn is_restored(&self) -> bool {
        self.is_restored
    }

    pub(super) fn stored(&self) -> &BTreeMap<NodeId, LogPosition> {
        &self.stored
    }

    /// Writes the values that have changed. After a failure, the next call tries again.
    pub(super) fn save(&mut self, is_restored: bool, stored: BTreeMap<NodeId, LogPosition>) {
        if is_restored != self.is_restored {
            let path = &self.restored_path;
            match set_restored(path, is_restored) {
                Ok(()) => self.is_restored = is_restored,
                Err(error) => {
                    tracing::error!(%error, file = %path.display(), "cannot write a file")
                }
            }
        }
        if stored != self.stored {
            match marks::replace_unsynced(&self.progress_path, &stored) {
                Ok(()) => self.stored = stored,
                Err(error) => tracing::debug!(%error, "cannot store the other voters' progress"),
            }
        }
    }
}

/// Creates or deletes the mark, durably. It is empty, so that it needs no space on a full disk.
fn set_restored(path: &Path, is_restored: bool) -> io::Result<()> {
    if is_restored {
        marks::create_private(path)?.sync_all()?;
    } else if path.exists() {
        std::fs::remove_file(path)?;
    }
    path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}
