//! Who this node is: its ID and name, its cluster, and the incarnation of this run.

mod dir;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use spanmq_membership::{ClusterIdentity, Stage};
use tokio::sync::OnceCell;

use crate::types::NodeId;

pub use dir::IdentityError;
pub(crate) use dir::{DataDir, FOLDER, NodeIdentity, check_names};

/// The identity of a running node. A change is on disk before any reader sees it.
pub(crate) struct Identity {
    dir: DataDir,
    id: NodeId,
    /// The identity in memory. Hold the lock only briefly: the publish path also takes it.
    current: Mutex<NodeIdentity>,
    /// Held while the identity is written to disk.
    writing: Mutex<()>,
    /// Set once this run's incarnation is final.
    finalized: OnceCell<()>,
    /// Whether the data directory was found to be an old copy, such as a restored backup.
    restored: AtomicBool,
}

impl Identity {
    /// Locks the data directory, and starts a new incarnation of its node.
    pub(crate) fn open(
        path: &Path,
        node_name: &str,
        cluster_name: &str,
    ) -> Result<Self, IdentityError> {
        let dir = DataDir::lock(path)?;
        let current = dir.identify(node_name, cluster_name)?;
        Ok(Self {
            dir,
            id: current.node_id,
            current: Mutex::new(current),
            writing: Mutex::default(),
            finalized: OnceCell::new(),
            restored: AtomicBool::new(false),
        })
    }

    pub(crate) fn dir(&self) -> &DataDir {
        &self.dir
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    /// Calls `read` with the identity locked.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&NodeIdentity) -> T) -> T {
        read(&self.current.lock())
    }

    pub(crate) fn cluster(&self) -> Option<ClusterIdentity> {
        self.current.lock().cluster.clone()
    }

    pub(crate) fn cluster_id(&self) -> Option<[u8; 16]> {
        self.current.lock().cluster.as_ref().map(|cluster| cluster.id)
    }

    pub(crate) fn is_member(&self) -> bool {
        spanmq_membership::is_member(self.current.lock().cluster.as_ref())
    }

    /// Records that this node creates cluster `id`. Returns false if it has a cluster already.
    pub(crate) fn bootstrap(&self, id: [u8; 16], name: &str) -> Result<bool, IdentityError> {
        let mut is_ours = false;
        self.update(|identity| {
            is_ours = spanmq_membership::bootstrap(&mut identity.cluster, id, name);
        })?;
        Ok(is_ours)
    }

    /// Records that cluster `id` has admitted this node.
    pub(crate) fn adopt(&self, id: [u8; 16], name: &str) -> Result<(), IdentityError> {
        self.update(|identity| spanmq_membership::adopt(&mut identity.cluster, id, name))
    }

    pub(crate) fn set_stage(&self, stage: Stage) -> Result<(), IdentityError> {
        self.change_stage(|_| stage)
    }

    /// Records in the identity file that the node has a Raft log, and so may have voted.
    pub(crate) fn record_has_log(&self) -> Result<(), IdentityError> {
        self.change_stage(Stage::with_log)
    }

    /// Records the cluster's feature level, so that no older program opens the data directory.
    pub(crate) fn record_level(&self, level: u32) -> Result<(), IdentityError> {
        self.update(|identity| identity.level = identity.level.max(level))
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.current.lock().incarnation
    }

    /// Raises this run's incarnation above `announced`, the highest incarnation of this node that
    /// the cluster knows, because a node may have run from another copy of the data directory.
    /// Passes the final incarnation to `publish`. Only the first call has an effect.
    pub(crate) async fn finalize_incarnation(
        &self,
        announced: impl FnOnce() -> u64,
        publish: impl FnOnce(u64),
    ) {
        let finalize = || async {
            let next = announced() + 1;
            if next > self.incarnation() {
                self.note_restored();
            }
            let stored =
                self.update(|identity| identity.incarnation = identity.incarnation.max(next));
            if let Err(error) = stored {
                tracing::error!(%error, "the identity file cannot be written");
            }
            publish(self.incarnation());
        };
        self.finalized.get_or_init(finalize).await;
    }

    pub(crate) fn is_incarnation_final(&self) -> bool {
        self.finalized.initialized()
    }

    /// Whether the data directory is an old copy, such as a restored backup: the cluster knows a
    /// later incarnation of this node, or a later entry of its log, than the directory did.
    pub(crate) fn was_restored(&self) -> bool {
        self.restored.load(Ordering::Relaxed)
    }

    pub(crate) fn note_restored(&self) {
        self.restored.store(true, Ordering::Relaxed);
    }

    fn change_stage(&self, change: impl FnOnce(Stage) -> Stage) -> Result<(), IdentityError> {
        self.update(|identity| {
            if let Some(cluster) = &mut identity.cluster {
                cluster.stage = change(cluster.stage);
            }
        })
    }

    /// Changes the identity, durably. It blocks for the sync, which is acceptable because only a
    /// node that starts, joins, leaves or is upgraded changes its identity.
    fn update(&self, change: impl FnOnce(&mut NodeIdentity)) -> Result<(), IdentityError> {
        let _turn = self.writing.lock();
        let mut changed = self.current.lock().clone();
        change(&mut changed);
        if changed != *self.current.lock() {
            self.dir.write(&changed)?;
            *self.current.lock() = changed;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_keeps_the_first_cluster_id_and_ignores_a_second_bootstrap() {
        let temp = tempfile::tempdir().unwrap();
        let identity = Identity::open(temp.path(), "n1@a", "east").unwrap();
        assert!(identity.bootstrap([1; 16], "east").unwrap());
        assert!(!identity.bootstrap([2; 16], "east").unwrap());
        assert_eq!(identity.cluster_id(), Some([1; 16]));
        assert_eq!(identity.dir.read().unwrap().unwrap().cluster, identity.cluster());
    }

    #[tokio::test]
    async fn node_restored_from_backup_raises_its_incarnation_above_the_known_one_once() {
        let temp = tempfile::tempdir().unwrap();
        let identity = Identity::open(temp.path(), "n1@a", "east").unwrap();
        assert!(!identity.is_incarnation_final());
        let mut published = Vec::new();
        for announced in [5, 9] {
            identity.finalize_incarnation(|| announced, |run| published.push(run)).await;
        }
        assert_eq!(published, [6]);
        assert!(identity.is_incarnation_final() && identity.was_restored());
        assert_eq!(identity.dir.read().unwrap().unwrap().incarnation, 6);
    }
}
