//! The early warning about a filling disk: when it is due, and what it names.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use spanmq_api::UsageKind;
use spanmq_segment::DiskUsage;

/// The number of sessions, and of other users of the disk, that the warning names.
pub(super) const NAMED_MAX: usize = 5;
/// Maximum number of characters of a client ID in the warning.
const NAME_CHARS_MAX: usize = 64;

/// Whether to warn, if the data folder has `used` bytes: the node has filled three quarters of the
/// space that it can get, or less than twice the reserve is free. Other programs' files do not count
/// towards the three quarters, so a large disk that is mostly theirs raises no alarm.
pub(super) fn is_due(usage: DiskUsage, reserve: u64, used: u64) -> bool {
    usage.free.saturating_sub(reserve) < reserve.max(used / 3)
}

/// Whether [`is_due`] for any size of the data folder, so that it is worth measuring.
pub(super) fn may_be_due(usage: DiskUsage, reserve: u64) -> bool {
    is_due(usage, reserve, usage.capacity.saturating_sub(usage.free))
}

/// Bytes by their purpose and, for a link, its name.
pub(crate) type Uses = BTreeMap<(UsageKind, Option<String>), u64>;

/// The bytes in the data folder, by what they are used for. Blocks on the disk.
pub(crate) fn uses(dir: &Path) -> Uses {
    let mut uses = Uses::new();
    let mut add = |kind, link, path: &Path| *uses.entry((kind, link)).or_default() += size_of(path);
    for (name, path) in entries(dir) {
        match name.as_str() {
            "sessions" | "homes" | "old-queues" => add(UsageKind::Sessions, None, &path),
            "raft" => add(UsageKind::Retained, None, &path),
            "peers" => add(UsageKind::Spools, None, &path),
            "links" => {
                for (link, path) in entries(&path) {
                    // The files beside the buffers' folders belong to no link.
                    if path.is_dir() {
                        add(UsageKind::Link, Some(link), &path);
                    } else {
                        add(UsageKind::Other, None, &path);
                    }
                }
            }
            _ => add(UsageKind::Other, None, &path),
        }
    }
    uses
}

fn label(kind: UsageKind, link: Option<&str>) -> String {
    match kind {
        UsageKind::Sessions => "session queues and their copies".into(),
        UsageKind::Link => format!("links/{}", link.unwrap_or_default()),
        UsageKind::Retained => "retained messages and cluster state".into(),
        UsageKind::Spools => "spools for other members".into(),
        UsageKind::Sockets | UsageKind::Other => "other files".into(),
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = (String, std::path::PathBuf)> + use<> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
}

fn size_of(path: &Path) -> u64 {
    match std::fs::symlink_metadata(path) {
        Ok(it) if it.is_dir() => entries(path).map(|(_, path)| size_of(&path)).sum(),
        other => other.map_or(0, |file| file.len()),
    }
}

/// The details of the alarm. `queues` are sorted, largest first.
pub(super) fn details(
    (usage, reserve): (DiskUsage, u64),
    uses: Uses,
    queues: &[(u64, Arc<str>)],
) -> Vec<String> {
    let mut uses: Vec<_> = uses.into_iter().collect();
    uses.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let uses = uses.iter().take(NAMED_MAX).filter(|(_, bytes)| *bytes >= 1 << 20);
    let uses = uses
        .map(|((kind, link), bytes)| format!("{} {}", label(*kind, link.as_deref()), size(*bytes)));
    let queues = queues.iter().map(|(bytes, id)| {
        format!("{:?} {}", id.chars().take(NAME_CHARS_MAX).collect::<String>(), size(*bytes))
    });
    let list = |title, parts: Vec<String>| {
        (!parts.is_empty()).then(|| format!("{title}: {}", parts.join(", ")))
    };
    let free = format!("{} free, {} reserved", size(usage.free), size(reserve));
    [Some(free), list("largest queues", queues.collect()), list("data folder", uses.collect())]
        .into_iter()
        .flatten()
        .collect()
}

/// Rounds a size coarsely, because every change of the alarm's text is a write to Raft.
fn size(bytes: u64) -> String {
    if bytes >= 1 << 20 { format!("{} MB", bytes >> 20) } else { "<1 MB".into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn warning_is_due_at_three_quarters_of_the_space_that_the_node_can_get() {
        let usage = |free| DiskUsage { capacity: 100_000 * MB, free: free * MB };
        assert!(!is_due(usage(11_000), 1_000 * MB, 30_000 * MB));
        assert!(is_due(usage(10_999), 1_000 * MB, 30_000 * MB));
        assert!(!is_due(usage(2_000), 1_000 * MB, 0) && is_due(usage(1_999), 1_000 * MB, 0));
        assert!(may_be_due(usage(20_000), 1_000 * MB) && !may_be_due(usage(30_000), 1_000 * MB));
    }

    #[test]
    fn file_of_incarnations_is_not_listed_as_a_link() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("links/eu")).unwrap();
        std::fs::write(dir.path().join("links/incarnations"), "12345").unwrap();
        let uses = uses(dir.path());
        assert_eq!(Vec::from_iter(uses.keys().filter_map(|it| it.1.as_deref())), ["eu"]);
        assert_eq!(uses[&(UsageKind::Other, None)], 5);
    }

    #[test]
    fn warning_names_the_largest_queues_and_folders() {
        let dir = tempfile::tempdir().unwrap();
        for (folder, mb) in [("sessions", 1), ("homes/7", 2), ("links/eu", 4), ("raft", 0)] {
            std::fs::create_dir_all(dir.path().join(folder)).unwrap();
            let file = std::fs::File::create(dir.path().join(folder).join("0.seg")).unwrap();
            file.set_len(mb * MB).unwrap();
        }
        let usage = DiskUsage { capacity: 50 * MB, free: 20 * MB };
        assert_eq!(
            details((usage, 12 * MB), uses(dir.path()), &[(2 * MB, "away".into())]),
            [
                "20 MB free, 12 MB reserved",
                "largest queues: \"away\" 2 MB",
                "data folder: links/eu 4 MB, session queues and their copies 3 MB"
            ]
        );
    }
}
