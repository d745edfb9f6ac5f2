//! The versions of a file whose edits are applied to the cluster.
//!
//! The cluster marks each version that it has imported, and a node keeps the one that it applied last in
//! its data folder. So a node finds the edits of its own file, and one with an old file undoes nothing.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;
use spanmq_raft::RaftNode;
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, portions};

/// One version of a file.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Version {
    /// The absolute path.
    pub(super) name: String,
    pub(super) text: String,
}

impl Version {
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let name = std::path::absolute(path)?.display().to_string();
        Ok(Self { text: spanmq_text::read(path).context(name.clone())?, name })
    }
}

/// What a node knows of the file's past.
pub(super) enum Past {
    /// The node has applied this version last.
    Applied(Version),
    /// The cluster has imported the present version, but the node has applied none.
    Imported,
    Nothing,
}

/// Where the versions of one kind of file are recorded.
pub(super) struct Records<'a> {
    raft: &'a RaftNode,
    /// `rules` or `banned`.
    kind: &'static str,
    copy: PathBuf,
}

impl<'a> Records<'a> {
    pub(super) fn new(raft: &'a RaftNode, kind: &'static str, data_dir: &Path) -> Self {
        Self { raft, kind, copy: data_dir.join(format!("{kind}-file.json")) }
    }

    /// Returns `None` if `file` is the version that this node has applied last. That needs no quorum.
    pub(super) async fn past(&self, file: &Version) -> anyhow::Result<Option<Past>> {
        let copy = std::fs::read(&self.copy).ok().and_then(|it| serde_json::from_slice(&it).ok());
        let applied = copy.filter(|it: &Version| it.name == file.name);
        if applied.as_ref() == Some(file) && self.is_imported(file) {
            return Ok(None);
        }
        // A node that has just joined may not have the marks yet.
        self.raft.read_barrier().await?;
        // A copy that this cluster has not imported is from the folder's former cluster.
        Ok(Some(match applied.filter(|it| self.is_imported(it)) {
            Some(applied) => Past::Applied(applied),
            None if self.is_imported(file) => Past::Imported,
            None => Past::Nothing,
        }))
    }

    /// Stores the changes that follow from `file`, and then records it as applied.
    pub(super) async fn apply(
        &self,
        file: &Version,
        mut changes: Vec<Command>,
    ) -> anyhow::Result<()> {
        let (key, value) = (self.mark(file).into(), Some("true".into()));
        changes.push(Command::Cluster(ClusterCommand::PutSetting { key, value }));
        for portion in portions(changes) {
            self.raft.propose(portion).await?;
        }
        if let Err(error) = spanmq_segment::replace_file(&self.copy, &serde_json::to_vec(file)?) {
            let (file, error) = (&file.name, &error as &dyn std::error::Error);
            tracing::warn!(
                file,
                error,
                "cannot keep a copy of the file, so its next edit may not apply"
            );
        }
        Ok(())
    }

    fn mark(&self, file: &Version) -> String {
        format!("{}.added.{:016x}", self.kind, SipHasher13::new().hash(file.text.as_bytes()))
    }

    fn is_imported(&self, file: &Version) -> bool {
        self.raft.state().cluster().setting(&self.mark(file)).is_some()
    }
}
