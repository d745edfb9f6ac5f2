//! Folder names of traffic class logs: `links/LINK/classes/CLASS.NUMBER`, followed by `.recovered`
//! for messages of another buffer, and by `.latest` if the class sets `latest`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use spanmq_link_protocol::config::DEFAULT_CLASS;
use spanmq_segment::SegmentError;
use spanmq_state::NodeId;

/// A folder is renamed to this extension before deletion, so that a crash leaves no partial log.
const REMOVED: &str = "removed";

/// The parent folder of the class logs, a sibling of the default class's `buffer` folder.
pub(crate) fn classes_dir(buffer: &Path) -> PathBuf {
    buffer.with_file_name("classes")
}

/// A log of another buffer: its node, and its name unless it is that of the default class.
pub(crate) type Origin = (NodeId, Option<Arc<str>>);

/// The class of the log with this name, or of the default class's own log for `None`.
pub(crate) fn class_of(log: Option<&str>) -> Arc<str> {
    log.and_then(LogName::parse).map_or_else(|| DEFAULT_CLASS.into(), |name| name.class)
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogName {
    pub(super) class: Arc<str>,
    /// Increases with each new log. It is derived from the creation time, so names are not reused.
    pub(super) number: u64,
    pub(super) is_latest: bool,
    pub(super) is_recovered: bool,
}

impl LogName {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (is_latest, text) = text.strip_suffix(".latest").map_or((false, text), |it| (true, it));
        let rest = text.strip_suffix(".recovered");
        let (class, number) = rest.unwrap_or(text).split_once('.')?;
        let (number, is_recovered) = (number.parse().ok()?, rest.is_some());
        Some(Self { class: class.into(), number, is_latest, is_recovered })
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
        let origin = if self.is_recovered { ".recovered" } else { "" };
        write!(f, "{}.{}{origin}{kind}", self.class, self.number)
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
