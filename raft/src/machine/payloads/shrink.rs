//! Gives back the disk space of deleted payloads, by copying the others to a new database. redb's own
//! compaction would block all reads meanwhile, and leaves half-empty pages as they are.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::file::PayloadFile;
use super::{PayloadStore, TRANSACTION_BYTES, backend};

/// Unused space that is never worth a rewrite.
const SLACK_BYTES: u64 = 8 << 20;

pub(super) fn copy_path(path: &Path) -> PathBuf {
    path.with_extension("redb.new")
}

impl PayloadStore {
    /// The disk space of the database. Blocks on the disk.
    pub(crate) fn file_bytes(&self) -> u64 {
        std::fs::metadata(&self.path).map_or(0, |file| file.blocks() * 512)
    }

    /// Has the database rewritten in the background if much of its `file_bytes` is unused.
    pub(crate) fn shrink(&self, file_bytes: u64) {
        if self.is_sparse(file_bytes) {
            self.wants_rewrite.store(true, Ordering::Relaxed);
            let _ = self.wake_writer.try_send(());
        }
    }

    /// Some payload sizes fill redb's pages badly even in a new file, so releases must justify it too.
    fn is_sparse(&self, file_bytes: u64) -> bool {
        let stored = self.stored_bytes();
        file_bytes > stored + stored / 2 + SLACK_BYTES
            && self.released_bytes.load(Ordering::Relaxed) > stored / 8
    }

    pub(super) fn rewrite(&self) {
        let _no_transaction = self.next_key.lock();
        let Some(old) = self.file.read().clone() else { return };
        let has_space = self.free_bytes() >= 2 * self.stored_bytes() + SLACK_BYTES;
        if !has_space || !self.is_sparse(self.file_bytes()) {
            return;
        }
        self.released_bytes.store(0, Ordering::Relaxed);
        let path = copy_path(&self.path);
        let copied = PayloadFile::create(&path).and_then(|new| {
            if old.copy_to(&new, TRANSACTION_BYTES)? {
                std::fs::rename(&path, &self.path)?;
                *self.file.write() = Some(Arc::new(new));
            }
            Ok(())
        });
        // After a failure, the old file stays in use.
        let _ = std::fs::remove_file(&path);
        match copied {
            Err(redb::Error::Io(error)) if backend::is_no_space(&error) => {}
            Err(error) => self.fail("rewritten", &error),
            Ok(()) => {}
        }
    }
}
