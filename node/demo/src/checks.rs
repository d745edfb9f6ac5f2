//! Checks that this machine has the resources for six nodes, before any of them is started.

use std::path::Path;

use nix::sys::resource::{Resource, getrlimit};
use nix::sys::statvfs::statvfs;

/// File descriptors that one node needs for its stores, peers and clients.
const DESCRIPTORS_MIN: u64 = 256;
const DISK_MIN: u64 = 256 * 1_000_000;
const MEMORY_MIN: u64 = 400 * 1_000_000;

/// The machine's available resources. `None` means unknown.
#[derive(Debug, Clone, Copy, Default)]
struct Machine {
    descriptors: Option<u64>,
    disk: Option<u64>,
    memory: Option<u64>,
}

/// Checks that this machine has enough resources to run the demo's nodes.
///
/// # Errors
/// A one-line message that names the scarce resource and what to do.
pub(crate) fn machine(memory: Option<u64>) -> anyhow::Result<()> {
    let folder = std::env::temp_dir();
    let disk = statvfs(&folder).ok();
    let machine = Machine {
        descriptors: getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft),
        disk: disk.map(|disk| disk.blocks_available() * disk.fragment_size()),
        memory,
    };
    machine.shortage(&folder).map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))
}

impl Machine {
    fn shortage(self, folder: &Path) -> Option<String> {
        let lacks = |value: Option<u64>, min| value.filter(|value| *value < min);
        let mb = |bytes: u64| bytes / 1_000_000;
        if let Some(count) = lacks(self.descriptors, DESCRIPTORS_MIN) {
            return Some(format!(
                "the open file limit is {count}, but a node needs {DESCRIPTORS_MIN}: try again \
                 after `ulimit -n 4096`"
            ));
        }
        if let Some(bytes) = lacks(self.disk, DISK_MIN) {
            return Some(format!(
                "{} has {} MB of free space and the demo needs {} MB: free some, or set TMPDIR \
                 to another folder",
                folder.display(),
                mb(bytes),
                mb(DISK_MIN)
            ));
        }
        let bytes = lacks(self.memory, MEMORY_MIN)?;
        Some(format!(
            "{} MB of memory are free and the demo needs {} MB: stop other programs first",
            mb(bytes),
            mb(MEMORY_MIN)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_resource_shortage_is_reported_with_advice() {
        let enough = Machine {
            descriptors: Some(DESCRIPTORS_MIN),
            disk: Some(DISK_MIN),
            memory: Some(MEMORY_MIN),
        };
        let shortage = |machine: Machine| machine.shortage(Path::new("/tmp"));
        assert_eq!(shortage(enough), None);
        assert_eq!(shortage(Machine::default()), None);
        let why = shortage(Machine { descriptors: Some(64), ..enough }).unwrap();
        assert!(why.contains("64") && why.contains("ulimit"), "{why}");
        let why = shortage(Machine { disk: Some(5_000_000), ..enough }).unwrap();
        assert!(why.contains("/tmp has 5 MB") && why.contains("TMPDIR"), "{why}");
        let why = shortage(Machine { memory: Some(99_000_000), ..enough }).unwrap();
        assert!(why.contains("99 MB"), "{why}");
    }
}
