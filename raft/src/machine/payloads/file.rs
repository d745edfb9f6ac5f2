//! The redb database of retained payloads: one table from a key to a checksum and the payload.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use bytes::Bytes;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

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

    /// Copies all payloads to `other`, in transactions of about `batch_bytes`. Returns false if its
    /// disk fills up.
    pub(super) fn copy_to(&self, other: &Self, batch_bytes: usize) -> Result<bool, redb::Error> {
        let table = self.database.begin_read()?.open_table(TABLE)?;
        let mut entries = table.iter()?.peekable();
        loop {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(entry) = entries.next_if(|_| bytes < batch_bytes) {
                let key = entry?.0.value();
                let payload = self.get(key)?;
                bytes += payload.len();
                batch.push((key, payload));
            }
            other.update(batch.iter().map(|(key, payload)| (*key, &payload[..])), &[])?;
            let has_space = other.backend.flush()?;
            if !has_space || entries.peek().is_none() {
                return Ok(has_space);
            }
        }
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
