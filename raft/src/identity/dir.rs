//! The node's identity file in the data directory, and the lock that restricts the directory to one
//! process.
//!
//! The identity is created with the directory. Afterwards only three parts change: the cluster, on
//! bootstrap or join, its feature level, and the count of starts. Flags that contradict the identity
//! are refused, and flags that repeat it are harmless (J2, J4, J6; C2, C4).

use std::{
    fs::{File, OpenOptions, TryLockError},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use spanmq_membership::ClusterIdentity;
use spanmq_segment::SegmentError;
use spanmq_state::command::{FEATURES, FEATURES_MIN};

use crate::{codec, log::marks, types::NodeId};

/// The content of the identity file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeIdentity {
    pub(crate) node_id: NodeId,
    /// Random ID of the data directory, generated when it is created (J4).
    pub(crate) instance: [u8; 16],
    pub(crate) node_name: String,
    pub(crate) cluster: Option<ClusterIdentity>,
    /// Incremented at every start of the node.
    pub(crate) incarnation: u64,
    /// The cluster's feature level, which follows the other fields in the file. It stops an older
    /// program before that opens, and so damages, files of a format that it does not know.
    /// It is 0 without a cluster, and in the files of releases up to 0.4.0.
    #[serde(skip)]
    pub(crate) level: u32,
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "another process uses the data directory {}; stop it, or give this node its own --data-dir",
        .0.display()
    )]
    InUse(PathBuf),
    #[error("cannot lock {}", .0.display())]
    Lock(PathBuf, #[source] io::Error),
    #[error("cannot read {}", .0.display())]
    Read(PathBuf, #[source] io::Error),
    #[error(
        "{} is damaged; restore it from a backup, or remove this node from its cluster, empty the \
         data directory and join again",
        .0.display()
    )]
    Damaged(PathBuf),
    #[error("{} was written by a newer version of SpanMQ; install that version again", .0.display())]
    Newer(PathBuf),
    #[error(transparent)]
    Write(#[from] SegmentError),
    #[error(
        "the data directory belongs to node {found:?}, not to {wanted:?}; use that name, or \
         another --data-dir"
    )]
    WrongName { found: String, wanted: String },
    #[error(
        "the data directory belongs to cluster {found:?}, not to {wanted:?}; use that cluster \
         name, or an empty --data-dir"
    )]
    WrongCluster { found: String, wanted: String },
    #[error(
        "the data directory {} holds Raft data but no raft/identity; restore the file from a \
         backup, or empty the directory and join the cluster anew",
        .0.display()
    )]
    Lost(PathBuf),
    #[error(
        "the Raft data of node {node:?} in {} is missing, including the node's vote; remove the \
         node from its cluster, empty the data directory and join again",
        dir.display()
    )]
    RaftDataGone { node: String, dir: PathBuf },
    #[error(
        "node {node:?} has left its cluster; empty the data directory {} and join again",
        dir.display()
    )]
    HasLeft { node: String, dir: PathBuf },
    #[error(
        "node {node:?} had lost its disk and founded a second cluster beside the one that has it as \
         a member, so it serves nobody. To rejoin, run `spanmq cluster remove {node} --yes` on \
         another member, empty the data directory {} and start the node with --join in place of \
         --init. To keep the second cluster: `spanmq cluster recover --data-dir {}`",
        dir.display(),
        dir.display()
    )]
    IsSecond { node: String, dir: PathBuf },
}

/// The subfolder of the data directory that holds this crate's files.
pub(crate) const FOLDER: &str = "raft";

/// The node's data directory, locked until this value is dropped.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Creates (0700) and locks the directory.
    pub(crate) fn lock(path: &Path) -> Result<Self, IdentityError> {
        let folder = path.join(FOLDER);
        spanmq_segment::create_private_dir(&folder)?;
        let file = folder.join("lock");
        let lock = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&file)
            .map_err(|error| IdentityError::Lock(file.clone(), error))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(IdentityError::InUse(path.to_owned())),
            Err(TryLockError::Error(error)) => Err(IdentityError::Lock(file, error)),
        }
    }

    /// The path given as `--data-dir`, which is the one that error messages must show.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The path of the file or folder `name` inside [`FOLDER`].
    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.path.join(FOLDER).join(name)
    }

    /// Reads the identity or creates a new one, then increments and stores the incarnation.
    pub(crate) fn identify(
        &self,
        node_name: &str,
        cluster_name: &str,
    ) -> Result<NodeIdentity, IdentityError> {
        let identity = match self.read()? {
            Some(known) => check_names(known, node_name, cluster_name)?,
            None if self.join("raft").exists() => {
                return Err(IdentityError::Lost(self.path.clone()));
            }
            None => NodeIdentity {
                // The node ID has 32 bits: it fits a JSON number, and collisions are unlikely.
                node_id: u64::from(rand::random_range(1..=u32::MAX)),
                instance: rand::random(),
                node_name: node_name.to_owned(),
                cluster: None,
                incarnation: 0,
                level: 0,
            },
        };
        let identity = NodeIdentity { incarnation: identity.incarnation + 1, ..identity };
        self.write(&identity)?;
        Ok(identity)
    }

    /// Stores the identity durably. A member's is at [`FEATURES_MIN`] or above from then on, so the
    /// programs of earlier cluster protocols refuse the directory.
    pub(crate) fn write(&self, identity: &NodeIdentity) -> Result<(), IdentityError> {
        Ok(match identity.cluster {
            Some(_) => marks::replace(&self.file(), &(identity, identity.level.max(FEATURES_MIN))),
            None => marks::replace(&self.file(), identity),
        }?)
    }

    /// Reads the identity file. Returns `None` if it does not exist.
    pub(crate) fn read(&self) -> Result<Option<NodeIdentity>, IdentityError> {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::init-anew", |_| {
            for dir in ["raft", "snapshots"] {
                let _ = std::fs::remove_dir_all(self.join(dir));
            }
            Ok(None)
        });
        let bytes = match std::fs::read(self.file()) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(IdentityError::Read(self.file(), error)),
        };
        let decoded = bytes
            .split_first_chunk::<4>()
            .filter(|(crc, body)| u32::from_le_bytes(**crc) == crc32fast::hash(body))
            .map(|(_, body)| decode(body));
        match decoded {
            Some(Ok(identity)) => Ok(Some(identity)),
            None | Some(Err(codec::CodecError::Empty)) => Err(IdentityError::Damaged(self.file())),
            // Report a newer format rather than damage, because the checksum is valid.
            Some(Err(_)) => Err(IdentityError::Newer(self.file())),
        }
    }

    fn file(&self) -> PathBuf {
        self.join("identity")
    }
}

fn decode(body: &[u8]) -> Result<NodeIdentity, codec::CodecError> {
    match codec::decode::<(NodeIdentity, u32)>(body) {
        Ok((identity, level @ ..=FEATURES)) => Ok(NodeIdentity { level, ..identity }),
        _ => codec::decode(body),
    }
}

/// Refuses the identity of another node or cluster than the flags name.
pub(crate) fn check_names(
    known: NodeIdentity,
    node_name: &str,
    cluster_name: &str,
) -> Result<NodeIdentity, IdentityError> {
    if known.node_name != node_name {
        let wanted = node_name.to_owned();
        return Err(IdentityError::WrongName { found: known.node_name, wanted });
    }
    match &known.cluster {
        Some(cluster) if cluster.name != cluster_name => Err(IdentityError::WrongCluster {
            found: cluster.name.clone(),
            wanted: cluster_name.to_owned(),
        }),
        _ => Ok(known),
    }
}

#[cfg(test)]
mod tests {
    use spanmq_membership::Stage;

    use super::*;

    #[test]
    fn restart_keeps_the_identity_and_increments_the_incarnation() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::lock(temp.path()).unwrap();
        let first = dir.identify("n1@a", "east").unwrap();
        let second = dir.identify("n1@a", "east").unwrap();
        assert_eq!(second, NodeIdentity { incarnation: 2, ..first });
    }

    #[test]
    fn wrong_node_or_cluster_name_is_refused_without_changes() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::lock(temp.path()).unwrap();
        let mut known = dir.identify("n1@a", "east").unwrap();
        assert!(matches!(dir.identify("n2@a", "east"), Err(IdentityError::WrongName { .. })));
        assert!(dir.identify("n1@a", "west").is_ok(), "it belongs to no cluster yet");
        known.cluster =
            Some(ClusterIdentity { id: [7; 16], name: "east".into(), stage: Stage::Member });
        dir.write(&known).unwrap();
        assert!(matches!(dir.identify("n1@a", "west"), Err(IdentityError::WrongCluster { .. })));
        assert_eq!(dir.read().unwrap(), Some(NodeIdentity { level: FEATURES_MIN, ..known }));
    }

    #[test]
    fn a_directory_is_used_by_one_process_at_a_time() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::lock(temp.path()).unwrap();
        assert!(matches!(DataDir::lock(temp.path()), Err(IdentityError::InUse(_))));
        drop(dir);
        assert!(DataDir::lock(temp.path()).is_ok());
    }

    #[test]
    fn identity_from_a_newer_version_is_not_reported_as_damaged() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::lock(temp.path()).unwrap();
        let mut longer = codec::encode(&dir.identify("n1@a", "east").unwrap());
        longer.extend([0, 0]);
        for body in [&[2, 0], longer.as_slice()] {
            let checksum = crc32fast::hash(body).to_le_bytes();
            std::fs::write(dir.file(), [checksum.as_slice(), body].concat()).unwrap();
            assert!(matches!(dir.identify("n1@a", "east"), Err(IdentityError::Newer(_))));
        }
    }

    #[test]
    fn first_start_raises_the_level_of_a_member_and_a_higher_one_is_refused() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::lock(temp.path()).unwrap();
        let cluster = ClusterIdentity { id: [7; 16], name: "east".into(), stage: Stage::Member };
        let member =
            NodeIdentity { cluster: Some(cluster), ..dir.identify("n1@a", "east").unwrap() };
        marks::replace(&dir.file(), &(&member, 11_u32)).unwrap();
        assert_eq!(dir.read().unwrap().unwrap().level, 11);
        dir.identify("n1@a", "east").unwrap();
        assert_eq!(dir.read().unwrap().unwrap().level, FEATURES_MIN);
        dir.write(&NodeIdentity { level: FEATURES + 1, ..member }).unwrap();
        assert!(matches!(dir.identify("n1@a", "east"), Err(IdentityError::Newer(_))));
    }

    #[test]
    fn a_damaged_or_lost_identity_is_not_replaced_by_a_new_one() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::lock(temp.path()).unwrap();
        dir.identify("n1@a", "east").unwrap();
        let mut bytes = std::fs::read(dir.file()).unwrap();
        bytes[9] ^= 1;
        std::fs::write(dir.file(), bytes).unwrap();
        assert!(matches!(dir.identify("n1@a", "east"), Err(IdentityError::Damaged(_))));
        std::fs::remove_file(dir.file()).unwrap();
        std::fs::create_dir(dir.join("raft")).unwrap();
        assert!(matches!(dir.identify("n1@a", "east"), Err(IdentityError::Lost(_))));
    }
}
