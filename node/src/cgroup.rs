//! Reads the memory limit of this process's cgroup (v1 or v2).

use std::path::{Path, PathBuf};

/// Memory limits from this value up mean "no limit", which cgroup v1 reports as a value near 2^63.
const UNLIMITED_FROM: u64 = 1 << 60;

/// The paths and keys that differ between cgroup v1 and v2.
struct Layout {
    mount: &'static str,
    limit: &'static str,
    usage: &'static str,
    /// The key of the page cache size in `memory.stat`.
    cached: &'static str,
}

const V1: Layout = Layout {
    mount: "sys/fs/cgroup/memory",
    limit: "memory.limit_in_bytes",
    usage: "memory.usage_in_bytes",
    cached: "total_cache ",
};
const V2: Layout = Layout {
    mount: "sys/fs/cgroup",
    limit: "memory.max",
    usage: "memory.current",
    cached: "file ",
};

/// Memory limit and usage of a cgroup, in bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Memory {
    pub(crate) limit: u64,
    /// Usage without the page cache, which the kernel reclaims on demand.
    pub(crate) used: u64,
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors. `root` is `/`,
/// except in tests.
pub(crate) fn limit(root: &Path) -> Option<u64> {
    tightest(root).map(|(limit, ..)| limit)
}

/// Returns that limit with the usage of its cgroup, which costs the kernel more to report.
pub(crate) fn memory(root: &Path) -> Option<Memory> {
    let (limit, group, layout) = tightest(root)?;
    let stat = text(&group, "memory.stat");
    let cached = stat.lines().find_map(|line| number(line.strip_prefix(layout.cached)?));
    let usage = number(&text(&group, layout.usage)).unwrap_or(0);
    Some(Memory { limit, used: usage.saturating_sub(cached.unwrap_or(0)) })
}

/// The lowest limit, with the folder and layout of its cgroup.
fn tightest(root: &Path) -> Option<(u64, PathBuf, &'static Layout)> {
    let groups = std::fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    // Lines are ID:CONTROLLERS:PATH. In a container PATH may not exist under the cgroup mount,
    // whose root is then the container's own group, so the ancestors of PATH are read too.
    let path_of = |controller: &str| {
        let mut lines = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let found =
            lines.find(|(controllers, _)| controllers.split(',').any(|it| it == controller));
        PathBuf::from(found.map_or("", |(_, path)| path.trim_start_matches('/')))
    };
    let of_version = |(layout, path): (&'static Layout, PathBuf)| -> Vec<_> {
        let limited = |group: PathBuf| {
            let limit = number(&text(&group, layout.limit)).filter(|it| *it < UNLIMITED_FROM)?;
            Some((limit, group, layout))
        };
        path.ancestors().filter_map(|group| limited(root.join(layout.mount).join(group))).collect()
    };
    [(&V1, path_of("memory")), (&V2, path_of(""))]
        .into_iter()
        .flat_map(of_version)
        .min_by_key(|(limit, ..)| *limit)
}

fn text(group: &Path, file: &str) -> String {
    std::fs::read_to_string(group.join(file)).unwrap_or_default()
}

fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(groups: &str, files: &[(&str, &str)]) -> Option<Memory> {
        let root = tempfile::tempdir().unwrap();
        let files = files.iter().map(|(name, text)| (format!("sys/fs/cgroup/{name}"), *text));
        for (name, text) in files.chain([("proc/self/cgroup".to_owned(), groups)]) {
            let file = root.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        memory(root.path())
    }

    #[test]
    fn cgroup_v1_limit_of_a_pod_is_found_at_the_mount_point() {
        let groups = "5:cpu,cpuacct:/kubepods/p\n4:memory:/kubepods/p\n0::/\n";
        let files = [
            ("memory/memory.limit_in_bytes", "1000\n"),
            ("memory/memory.usage_in_bytes", "700\n"),
            ("memory/memory.stat", "cache 1\ntotal_cache 200\n"),
        ];
        assert_eq!(of(groups, &files), Some(Memory { limit: 1_000, used: 500 }));
        assert_eq!(of(groups, &[("memory/memory.limit_in_bytes", "9223372036854771712\n")]), None);
    }

    #[test]
    fn cgroup_v2_uses_the_lowest_limit_of_all_ancestors() {
        let groups = "0::/system.slice/spanmq.service\n";
        let files = [
            ("system.slice/spanmq.service/memory.max", "max\n"),
            ("system.slice/memory.max", "4000\n"),
        ];
        assert_eq!(of(groups, &files), Some(Memory { limit: 4_000, used: 0 }));
        assert_eq!(of("0::/\n", &[("memory.max", "300\n")]), Some(Memory { limit: 300, used: 0 }));
    }
}
