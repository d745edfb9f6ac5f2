//! `waiting.json`: written by a node that has no cluster yet, read by `spanmq cluster init | join`.

use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// The API address and key with which `spanmq cluster init --data-dir` reaches a node that has no
/// cluster yet. Read access to the data folder is enough to control that node.
#[derive(Debug, Serialize, Deserialize)]
pub struct BootstrapKey {
    pub api: String,
    pub key: String,
    pub secret: String,
}

impl BootstrapKey {
    pub fn path(data_dir: &Path) -> PathBuf {
        data_dir.join("waiting.json")
    }

    /// # Errors
    /// If no node with this data folder is waiting for a cluster.
    pub(crate) fn read(data_dir: &Path) -> anyhow::Result<Self> {
        let path = Self::path(data_dir);
        let text = std::fs::read(&path).with_context(|| {
            format!("{}: no node with this data folder is waiting for a cluster", path.display())
        })?;
        Ok(serde_json::from_slice(&text)?)
    }
}
