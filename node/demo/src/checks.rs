//! Whether this machine can carry six nodes, before any of them is started.

use std::path::Path;

use nix::sys::resource::{Resource, getrlimit};
use nix::sys::statvfs::statvfs;

/// Open files of one node with its stores, members and clients.
const DESCRIPTORS_MIN: u64 = 256;
const DISK_MIN: u64 = 256 * 1_000_000;
const MEMORY_MIN: u64 = 400 * 1_000_000;

/// What the machine has; none: it does not tell.
#[derive(Debug, Clone, Copy, Default)]
struct Machine {
    descriptors: Option<u64>,
    disk: Option<u64>,
    memory: Option<u64>,
}

/// # Errors
/// One sentence: what there is too little of, and what to do.
pub(crate) fn machine(memory: Option<u64>) -> anyhow::Result<()> {
    let folder = std::env::temp_dir();
    let disk = statvfs(&folder).ok();
    let machine = Machine {
        descriptors: getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft),
        disk: disk.map(|disk| disk.blocks_available() * disk.fragment_size()),
        memory,
    };
    machine.obstacle(&folder).map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))
}

impl Machine {
    fn obstacle(self, folder: &Path) -> Option<String> {
        let lacks = |value: Option<u64>, min| value.filter(|value| *value < min);
        let mb = |bytes: u64| bytes / 1_000_000;
        if let Some(count) = lacks(self.descriptors, DESCRIPTORS_MIN) {
            return Some(format!(
                "a process may open {count} files here and a node needs {DESCRIPTORS_MIN}: try \
                 again after `ulimit -n 4096`"
            ));
        }
        if let Some(bytes) = lacks(self.disk, DISK_MIN) {
            return Some(format!(
                "{} has {} MB of free space and the demo needs {} MB: free some, or name another \
                 folder in TMPDIR",
                folder.display(),
                mb(bytes),
                mb(DISK_MIN)
            ));
        }
        let bytes = lacks(self.memory, MEMORY_MIN)?;
        Some(format!(
            "{} MB of memory are free and the demo needs {} MB: end something else first",
            mb(bytes),
            mb(MEMORY_MIN)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shortage_is_one_sentence_with_a_way_out() {
        let enough = Machine {
            descriptors: Some(DESCRIPTORS_MIN),
            disk: Some(DISK_MIN),
            memory: Some(MEMORY_MIN),
        };
        let obstacle = |machine: Machine| machine.obstacle(Path::new("/tmp"));
        assert_eq!(obstacle(enough), None);
        assert_eq!(obstacle(Machine::default()), None);
        let why = obstacle(Machine { descriptors: Some(64), ..enough }).unwrap();
        assert!(why.contains("64") && why.contains("ulimit"), "{why}");
        let why = obstacle(Machine { disk: Some(5_000_000), ..enough }).unwrap();
        assert!(why.contains("/tmp has 5 MB") && why.contains("TMPDIR"), "{why}");
        let why = obstacle(Machine { memory: Some(99_000_000), ..enough }).unwrap();
        assert!(why.contains("99 MB"), "{why}");
    }
}
