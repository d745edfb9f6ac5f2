//! Memory cgroups (v1 or v2), with which the kernel enforces the limits of nodes.
//!
//! They are children of this process's own cgroup, so its limits still apply. Swap is turned off
//! in them. The page cache counts, but the kernel reclaims it, except on a tmpfs.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

const MOUNT: &str = "/sys/fs/cgroup";
const ADVICE: &str = "cannot create a memory cgroup, so no memory limit can be enforced. This needs \
    root and a writable /sys/fs/cgroup. With cgroup v2 the program must also be alone in its \
    cgroup: start it with `systemd-run --scope -p Delegate=yes`";

/// One cgroup for each node. Dropping this removes them, so end their processes first.
pub(crate) struct Cgroups {
    own: PathBuf,
    groups: Vec<PathBuf>,
    /// The child to which this process has moved. In v2, only a cgroup without processes can pass
    /// the memory controller to its children.
    leaf: Option<PathBuf>,
}

impl Cgroups {
    /// Creates `count` cgroups with a limit of `bytes` each. Only one set may exist at a time.
    pub(crate) fn create(count: usize, bytes: u64) -> anyhow::Result<Self> {
        Self::try_create(count, bytes).context(ADVICE)
    }

    fn try_create(count: usize, bytes: u64) -> anyhow::Result<Self> {
        let membership = fs::read_to_string("/proc/self/cgroup")?;
        let (is_v1, path) = own_path(&membership).context("this process is in no cgroup")?;
        let mount = if is_v1 { Path::new(MOUNT).join("memory") } else { PathBuf::from(MOUNT) };
        // In a container, the mount point may be the process's own cgroup.
        let own = Some(mount.join(path)).filter(|it| it.is_dir()).unwrap_or(mount);
        let mut all = Self { own, groups: Vec::new(), leaf: None };
        if !is_v1 {
            all.enable_memory_controller()?;
        }
        let (limit, swap, swap_bytes) = match is_v1 {
            true => ("memory.limit_in_bytes", "memory.memsw.limit_in_bytes", bytes),
            false => ("memory.max", "memory.swap.max", 0),
        };
        for number in 1..=count {
            let group = all.create_child(&format!("n{number}"))?;
            all.groups.push(group.clone());
            write(&group, limit, &bytes.to_string())?;
            // These files depend on the version, and on whether the kernel accounts for swap.
            for (file, value) in [(swap, swap_bytes), ("memory.swappiness", 0)] {
                if group.join(file).exists() {
                    write(&group, file, &value.to_string())?;
                }
            }
        }
        Ok(all)
    }

    fn enable_memory_controller(&mut self) -> anyhow::Result<()> {
        let enabled = fs::read_to_string(self.own.join("cgroup.subtree_control"))?;
        if enabled.split_whitespace().any(|it| it == "memory") {
            return Ok(());
        }
        let leaf = self.create_child("generator")?;
        write(self.leaf.insert(leaf), "cgroup.procs", &std::process::id().to_string())?;
        write(&self.own, "cgroup.subtree_control", "+memory")
    }

    fn create_child(&self, name: &str) -> anyhow::Result<PathBuf> {
        let child = self.own.join(format!("spanmq-bench-{}-{name}", std::process::id()));
        fs::create_dir(&child).with_context(|| format!("cannot create {}", child.display()))?;
        Ok(child)
    }

    /// Wraps `command`, so that it runs in the cgroup of node `number` from its first instruction.
    /// The wrapper is a script in `dir`.
    pub(crate) fn wrap(&self, number: usize, command: &str, dir: &Path) -> anyhow::Result<String> {
        let group = self.groups.get(number - 1).context("this node has no cgroup")?;
        let script = dir.join(format!("n{number}.sh"));
        let text = format!("echo $$ >'{}/cgroup.procs' && exec \"$@\"\n", group.display());
        fs::write(&script, text)?;
        Ok(format!("sh {} {command}", script.display()))
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        for (number, group) in (1..).zip(&self.groups) {
            if has_killed(group) {
                eprintln!("the kernel killed node {number}, because it exceeded its memory limit");
            }
            remove(group);
        }
        if let Some(leaf) = &self.leaf {
            // If either write fails, so does the removal, which reports it.
            let _ = write(&self.own, "cgroup.subtree_control", "-memory");
            let _ = write(&self.own, "cgroup.procs", &std::process::id().to_string());
            remove(leaf);
        }
    }
}

/// Parses `/proc/self/cgroup`: whether the memory controller is of v1, and the path below its mount.
fn own_path(membership: &str) -> Option<(bool, &str)> {
    let path_of = |controller: &str| {
        let mut lines = membership.lines().filter_map(|it| it.split_once(':')?.1.split_once(':'));
        let (_, path) = lines.find(|(names, _)| names.split(',').any(|it| it == controller))?;
        Some(path.trim_start_matches('/'))
    };
    path_of("memory").map(|path| (true, path)).or_else(|| Some((false, path_of("")?)))
}

fn write(group: &Path, file: &str, text: &str) -> anyhow::Result<()> {
    let path = group.join(file);
    fs::write(&path, text).with_context(|| format!("cannot write {text} to {}", path.display()))
}

fn has_killed(group: &Path) -> bool {
    ["memory.oom_control", "memory.events"].into_iter().any(|file| {
        let text = fs::read_to_string(group.join(file)).unwrap_or_default();
        text.lines().any(|line| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0"))
    })
}

fn remove(group: &Path) {
    if let Err(error) = fs::remove_dir(group) {
        eprintln!("cannot remove the cgroup {}: {error}", group.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_controller_of_v1_is_preferred_to_v2() {
        assert_eq!(own_path("4:memory:/a/b\n1:cpu:/\n0::/c\n"), Some((true, "a/b")));
        assert_eq!(own_path("1:cpu:/\n0::/c\n"), Some((false, "c")));
        assert_eq!(own_path(""), None);
    }
}
