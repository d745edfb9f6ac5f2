//! The redb database of retained payloads: one table from a key to a checksum and the payload.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use bytes::Bytes;
use redb::{Database, ReadableDatabase, TableDefinition};

use super::backend::Backend;

const TABLE: TableDefinition<u64, (u32, &[u8])> = TableDefinition::new("payloads");
/// redb's own cache. It is small, because the kernel caches the file too.
const CACHE_BYTES: usize = 4 << 20;

pub(super) struct PayloadFile {
    database: Database,
    pub(super) backend: Backend,
}

impl PayloadFile {
    /// Creates an empty database, replacing any file at `path`.
    pub(super) fn create(path: &Path) -> Result<Self, redb::Error> {
        // Delete the old file instead of truncating it: in tests, a stopped node of this process
        // may still have it open.
        let _ = std::fs::remove_file(path);
        let file =
            OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
        let (backend, mut builder) = (Backend::new(file), Database::builder());
        let database = builder.set_cache_size(CACHE_BYTES).create_with_backend(backend.clone())?;
        Ok(Self { database, backend })
    }

    /// Adds and removes payloads in one transaction.
    pub(super) fn update<'a>(
        &self,
        added: impl Iterator<Item = (u64, &'a [u8])>,
        removed: &[u64],
    ) -> Result<(), redb::Error> {
        let transaction = self.database.begin_write()?;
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
        let entry = self.database.begin_read()?.open_table(TABLE)?.get_owned(key)?;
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
