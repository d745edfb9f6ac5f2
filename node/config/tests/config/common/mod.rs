//! Test helpers that load configurations from in-memory files.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use spanmq_config::{Flags, Inputs, Loaded, load};

/// In-memory text files, by path.
#[derive(Default, Clone)]
pub struct Files(BTreeMap<PathBuf, String>);

impl Files {
    /// Creates `/etc/spanmq/spanmq.conf` with this text.
    pub fn with_config(text: &str) -> Self {
        Self::default().and(CONFIG, text)
    }

    pub fn and(mut self, path: &str, text: &str) -> Self {
        self.0.insert(path.into(), text.into());
        self
    }

    pub fn read(&self, path: &Path) -> io::Result<String> {
        self.0.get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub fn load(&self, env: &[(&str, &str)], flags: Flags) -> Result<Loaded, Vec<String>> {
        let env = env.iter().map(|(name, text)| ((*name).into(), (*text).into())).collect();
        let file = self.0.contains_key(Path::new(CONFIG)).then(|| PathBuf::from(CONFIG));
        load(&Inputs { file, env, flags }, |path| self.read(path))
            .map_err(|errors| errors.errors.iter().map(ToString::to_string).collect())
    }
}

pub const CONFIG: &str = "/etc/spanmq/spanmq.conf";

/// Loads `text` as the configuration file, without environment or flags. Panics on errors.
pub fn config(text: &str) -> Loaded {
    Files::with_config(text)
        .load(&[], Flags::default())
        .unwrap_or_else(|errors| panic!("{errors:#?}\n{text}"))
}

/// Returns the error messages for `text`, without the file path.
pub fn errors(text: &str) -> Vec<String> {
    let errors = Files::with_config(text).load(&[], Flags::default()).unwrap_err();
    errors.into_iter().map(|error| error.replace("/etc/spanmq/spanmq.conf:", "")).collect()
}
