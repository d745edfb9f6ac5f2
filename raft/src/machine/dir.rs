//! The snapshot directory: file naming, finding the newest snapshot, and deleting old ones.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use super::file::{SnapshotError, io_error, read_meta};
use crate::types::SnapshotMeta;

/// Maximum number of snapshots. The second newest is the fallback if the newest is damaged, and stays
/// at most while the log reaches back to it.
const KEPT: usize = 2;

/// The directory of snapshot files. File names sort by the snapshot's last log index.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotDir(PathBuf);

impl SnapshotDir {
    /// Opens the directory and removes what an earlier run left unfinished.
    pub(crate) fn open(path: &Path) -> Result<Self, SnapshotError> {
        fs::create_dir_all(path).map_err(io_error("create the directory of", path))?;
        let dir = Self(path.to_owned());
        for file in dir.files()?.into_iter().filter(|file| !is_snapshot(file)) {
            fs::remove_file(&file).map_err(io_error("remove the unfinished", &file))?;
        }
        Ok(dir)
    }

    /// Describes the newest snapshot in `path` whose beginning is intact. Changes nothing.
    pub(crate) fn newest_meta(path: &Path) -> Result<Option<SnapshotMeta>, SnapshotError> {
        let files = if path.is_dir() { Self(path.to_owned()).newest_first()? } else { Vec::new() };
        Ok(files.iter().find_map(|file| read_meta(file).ok()))
    }

    /// Paths of the complete snapshots, newest first.
    pub(crate) fn newest_first(&self) -> Result<Vec<PathBuf>, SnapshotError> {
        let by_index: BTreeMap<(u64, PathBuf), ()> = self
            .files()?
            .into_iter()
            .filter_map(|file| Some(((index_of(&file)?, file), ())))
            .collect();
        Ok(by_index.into_keys().rev().map(|(_, file)| file).collect())
    }

    /// The file path for the snapshot described by `meta`.
    pub(crate) fn path_of(&self, meta: &SnapshotMeta) -> PathBuf {
        let (term, index) = meta.last_log_id.map_or((0, 0), |id| (id.leader_id.term, id.index));
        self.0.join(format!("{index:020}-{term}.snap"))
    }

    /// A temporary path for a snapshot that is being written or received.
    pub(crate) fn temporary(&self, what: &str) -> PathBuf {
        self.0.join(format!("{what}.tmp"))
    }

    /// Deletes all but the newest snapshots. A snapshot that is being sent stays readable through
    /// its open handle.
    pub(crate) fn retain_newest(&self) -> Result<(), SnapshotError> {
        for file in self.newest_first()?.into_iter().skip(KEPT) {
            fs::remove_file(&file).map_err(io_error("remove the old", &file))?;
        }
        Ok(())
    }

    /// Deletes the snapshots that end before entry `index`, but never the newest.
    pub(crate) fn remove_before(&self, index: u64) -> Result<(), SnapshotError> {
        let older = self.newest_first()?.into_iter().skip(1);
        for file in older.filter(|file| index_of(file) < Some(index)) {
            fs::remove_file(&file).map_err(io_error("remove the old", &file))?;
        }
        Ok(())
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        free_bytes(&self.0)
    }

    /// Free disk space, plus the size of all files here except the newest snapshot.
    pub(crate) fn room_for_next(&self) -> u64 {
        let files = self.files().unwrap_or_default();
        let newest = files.iter().filter(|it| is_snapshot(it)).max();
        let others = files.iter().filter(|file| Some(*file) != newest);
        let bytes = others.filter_map(|file| Some(fs::metadata(file).ok()?.len())).sum();
        self.free_bytes().saturating_add(bytes)
    }

    fn files(&self) -> Result<Vec<PathBuf>, SnapshotError> {
        let entries = fs::read_dir(&self.0).map_err(io_error("list", &self.0))?;
        entries.map(|entry| Ok(entry.map_err(io_error("list", &self.0))?.path())).collect()
    }
}

/// Free space on the disk that holds `folder`, or the maximum if that is unknown.
#[allow(clippy::useless_conversion, reason = "the widths differ between platforms")]
pub(super) fn free_bytes(folder: &Path) -> u64 {
    let disk = nix::sys::statvfs::statvfs(folder).ok();
    disk.map_or(u64::MAX, |it| u64::from(it.blocks_available()) * u64::from(it.fragment_size()))
}

fn is_snapshot(file: &Path) -> bool {
    index_of(file).is_some()
}

fn index_of(file: &Path) -> Option<u64> {
    file.file_name()?.to_str()?.strip_suffix(".snap")?.split('-').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    fn meta(index: u64) -> SnapshotMeta {
        SnapshotMeta { last_log_id: Some(log_id(1, 1, index)), ..SnapshotMeta::default() }
    }

    #[test]
    fn cleanup_keeps_the_newest_two_snapshots_and_no_temporary_files() {
        let temp = tempfile::tempdir().unwrap();
        let dir = SnapshotDir::open(temp.path()).unwrap();
        let paths: Vec<_> = [9, 10, 100].map(|index| dir.path_of(&meta(index))).into();
        for path in paths.iter().chain([&dir.temporary("receiving")]) {
            fs::write(path, "").unwrap();
        }
        let dir = SnapshotDir::open(temp.path()).unwrap();
        dir.retain_newest().unwrap();
        assert_eq!(dir.newest_first().unwrap(), [paths[2].clone(), paths[1].clone()]);
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 2);
    }
}
