//! Folder names of traffic class logs: `links/LINK/classes/CLASS.NUMBER`, with the suffix `.latest`
//! if the class sets `latest`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use spanmq_segment::SegmentError;

/// A folder is renamed to this extension before deletion, so that a crash leaves no partial log.
const REMOVED: &str = "removed";

/// The parent folder of the class logs, a sibling of the default class's `buffer` folder.
pub(crate) fn classes_dir(buffer: &Path) -> PathBuf {
    buffer.with_file_name("classes")
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogName {
    pub(super) class: Arc<str>,
    /// Increases with each new log. It is derived from the creation time, so names are not reused.
    pub(super) number: u64,
    pub(super) is_latest: bool,
}

impl LogName {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let rest = text.strip_suffix(".latest");
        let (class, number) = rest.unwrap_or(text).split_once('.')?;
        Some(Self { class: class.into(), number: number.parse().ok()?, is_latest: rest.is_some() })
    }

    /// Lists the logs in `dir`, sorted by class and then oldest first. Also completes interrupted
    /// deletions.
    pub(super) fn list(dir: &Path) -> Result<Vec<Self>, SegmentError> {
        let mut names = Vec::new();
        for path in spanmq_segment::folders_in(dir)? {
            if path.extension().is_some_and(|extension| extension == REMOVED) {
                delete(&path);
            }
            names.extend(path.file_name().and_then(|name| Self::parse(name.to_str()?)));
        }
        names.sort();
        Ok(names)
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_latest { ".latest" } else { "" };
        write!(f, "{}.{}{kind}", self.class, self.number)
    }
}

/// Deletes the folder of an empty log. A failure is harmless: the next start finds the log empty.
pub(super) fn delete(dir: &Path) {
    let removed = dir.with_added_extension(REMOVED);
    let deleted = std::fs::rename(dir, &removed).and_then(|()| std::fs::remove_dir_all(&removed));
    if let Err(error) = deleted {
        tracing::warn!(%error, dir = %dir.display(), "an empty log of a link cannot be removed");
    }
}
