//! The file backend of the redb database that stores retained payloads. It hides a full disk from
//! redb, which would refuse even reads after a failed write.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use parking_lot::RwLock;
use redb::{BackendError, StorageBackend};

/// Whether the disk, or this user's quota on it, is full.
pub(super) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The storage file of the database of retained payloads. Clones share the file.
#[derive(Debug, Clone)]
pub(super) struct Backend(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    file: File,
    /// Writes that did not fit on the disk, with their offsets, oldest first. They belong to one
    /// transaction, because no other starts until [`Backend::flush`] succeeds.
    unwritten: RwLock<VecDeque<(u64, Vec<u8>)>>,
    #[cfg(test)]
    is_full: std::sync::atomic::AtomicBool,
}

impl Backend {
    pub(super) fn new(file: File) -> Self {
        Self(Arc::new(Shared {
            file,
            unwritten: RwLock::default(),
            #[cfg(test)]
            is_full: false.into(),
        }))
    }

    /// Retries the writes that failed because the disk was full. Returns whether all are now
    /// written.
    pub(super) fn flush(&self) -> io::Result<bool> {
        let mut unwritten = self.0.unwritten.write();
        while let Some((offset, data)) = unwritten.front()
            && self.try_write(*offset, data)?
        {
            unwritten.pop_front();
        }
        Ok(unwritten.is_empty())
    }

    /// Writes `data` at `offset`. Returns false if the disk is full.
    fn try_write(&self, offset: u64, data: &[u8]) -> io::Result<bool> {
        #[cfg(test)]
        if self.0.is_full.load(std::sync::atomic::Ordering::Relaxed) {
            return Ok(false);
        }
        match self.0.file.write_all_at(data, offset) {
            Err(error) if is_no_space(&error) => Ok(false),
            written => written.map(|()| true),
        }
    }

    #[cfg(test)]
    pub(super) fn set_full(&self, is_full: bool) {
        self.0.is_full.store(is_full, std::sync::atomic::Ordering::Relaxed);
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let unwritten = self.0.unwritten.read();
        self.0.file.read_exact_at(out, offset)?;
        for (at, data) in &*unwritten {
            let start = offset.max(*at);
            let end = (offset + out.len() as u64).min(at + data.len() as u64);
            if start < end {
                let from = |base: u64| (start - base) as usize..(end - base) as usize;
                out[from(offset)].copy_from_slice(&data[from(*at)]);
            }
        }
        Ok(())
    }

    /// Resizes the file. This works on a full disk too, because the added range is a sparse hole.
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.unwritten.write().retain(|(offset, _)| *offset < len);
        Ok(self.0.file.set_len(len)?)
    }

    /// Does nothing, because the file is not read after a restart, and syncing it would delay the
    /// syncs of the Raft log.
    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        // If an earlier write still waits for disk space, queue this one behind it, because both
        // may cover the same bytes.
        let is_next = self.0.unwritten.read().is_empty();
        if !is_next || !self.try_write(offset, data)? {
            self.0.unwritten.write().push_back((offset, data.to_vec()));
        }
        Ok(())
    }
}
