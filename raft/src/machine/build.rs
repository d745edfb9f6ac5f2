//! Builds a snapshot. Only pointers are copied under the state lock; encoding happens outside it.

use std::{sync::Arc, time::Duration};

use openraft::{AnyError, RaftSnapshotBuilder, StorageIOError};
use tokio::sync::watch;

use super::{
    dir::SnapshotDir,
    file::{SnapshotError, SnapshotWriter},
};
use crate::types::{Snapshot, SnapshotMeta, StorageError, TypeConfig};

/// Pause before a failed snapshot is retried. Returning the error would stop Raft permanently,
/// whereas retrying only lets the log grow.
const RETRY: Duration = Duration::from_secs(2);

/// The current snapshot on disk. The builder and the state machine share it, and the log watches it
/// to avoid purging beyond it.
pub(super) type Current = Arc<watch::Sender<Option<Snapshot>>>;

pub(crate) struct SnapshotBuilder {
    pub(super) dir: SnapshotDir,
    pub(super) current: Current,
    pub(super) meta: SnapshotMeta,
    pub(super) content: spanmq_state::Snapshot,
}

impl SnapshotBuilder {
    fn write(&self) -> Result<Snapshot, SnapshotError> {
        let temporary = self.dir.temporary(&format!("build-{}", self.meta.snapshot_id));
        let mut writer = SnapshotWriter::create(&temporary, &self.meta)?;
        for chunk in self.content.encode_chunks() {
            writer.chunk(&chunk)?;
        }
        let file = writer.finish(&self.dir.path_of(&self.meta))?;
        tracing::info!(meta = %self.meta, bytes = file.bytes, "snapshot written");
        let snapshot = Snapshot { meta: self.meta.clone(), snapshot: Box::new(file) };
        self.current.send_if_modified(|current| {
            // A snapshot from the leader may have been installed meanwhile. Keep the newer one.
            let known = current.as_ref().map(|known| known.meta.last_log_id);
            let is_further = known.is_none_or(|known| known <= self.meta.last_log_id);
            if is_further {
                *current = Some(snapshot.clone());
            }
            is_further
        });
        self.dir.retain_newest()?;
        Ok(snapshot)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Arc<SnapshotBuilder> {
    async fn build_snapshot(&mut self) -> Result<Snapshot, StorageError> {
        loop {
            let builder = self.clone();
            let written = tokio::task::spawn_blocking(move || builder.write()).await;
            match written {
                Ok(Ok(snapshot)) => return Ok(snapshot),
                Ok(Err(error)) => {
                    let full = error.is_no_space();
                    tracing::error!(%error, full, "writing a snapshot failed; retrying");
                    tokio::time::sleep(RETRY).await;
                }
                Err(panic) => {
                    let signature = Some(self.meta.signature());
                    let error = AnyError::new(&panic);
                    return Err(StorageIOError::write_snapshot(signature, error).into());
                }
            }
        }
    }
}
