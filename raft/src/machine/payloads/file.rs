//! The redb database of retained payloads: one table from a key to a checksum and the payload.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use bytes::Bytes;
use redb::{BackendError, Database, ReadableDatabase, StorageBackend, TableDefinition};

const TABLE: TableDefinition<u64, (u32, &[u8])> = TableDefinition::new("payloads");
/// redb's own cache. It is small, because the kernel caches the file too.
const CACHE_BYTES: usize = 8 << 20;

pub(super) struct PayloadFile(Database);

impl PayloadFile {
    /// Creates an empty database, replacing any file at `path`.
    pub(super) fn create(path: &Path) -> Result<Self, redb::Error> {
        let mut options = OpenOptions::new();
        let file =
            options.read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?;
        let mut builder = Database::builder();
        Ok(Self(builder.set_cache_size(CACHE_BYTES).create_with_backend(Unsynced(file))?))
    }

    /// Adds and removes payloads in one transaction.
    pub(super) fn update<'a>(
        &self,
        added: impl Iterator<Item = (u64, &'a [u8])>,
        removed: &[u64],
    ) -> Result<(), redb::Error> {
        let transaction = self.0.begin_write()?;
        let mut table = transaction.open_table(TABLE)?;
        for key in removed {
            table.remove(key)?;
        }
        for (key, payload) in added {
            table.insert(key, (crc32fast::hash(payload), payload))?;
        }
        drop(table);
        Ok(transaction.commit()?)
    }

    /// Reads a payload and verifies the checksum stored with it, because redb verifies its own
    /// checksums only during a repair.
    pub(super) fn get(&self, key: u64) -> Result<Bytes, redb::Error> {
        let entry = self.0.begin_read()?.open_table(TABLE)?.get_owned(key)?;
        match entry.as_ref().map(redb::OwnedAccessGuard::value) {
            Some((crc, payload)) if crc == crc32fast::hash(payload) => {
                Ok(Bytes::copy_from_slice(payload))
            }
            _ => Err(redb::Error::Corrupted(format!("payload {key} is missing or damaged"))),
        }
    }
}

/// Free space on the disk that holds `file`, or the maximum if that is unknown.
#[allow(clippy::useless_conversion, reason = "the widths differ between platforms")]
pub(super) fn free_bytes(file: &Path) -> u64 {
    let disk = file.parent().and_then(|folder| nix::sys::statvfs::statvfs(folder).ok());
    disk.map_or(u64::MAX, |it| u64::from(it.blocks_available()) * u64::from(it.fragment_size()))
}

/// A database file that is never synced: it is discarded at a restart, and syncing it would delay
/// the syncs of the Raft log.
#[derive(Debug)]
struct Unsynced(File);

impl StorageBackend for Unsynced {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read_exact_at(out, offset)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write_all_at(data, offset)?)
    }
}
