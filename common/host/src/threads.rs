//! How many threads of one kind a node starts. That follows the CPUs that it may use, and its memory: a
//! small container on a large host often has a memory limit, but no CPU limit.

use std::sync::atomic::{AtomicU64, Ordering};

/// The memory for each core that a node uses. A core has several threads, each with its own heap.
const CORE_BYTES: u64 = 32 << 20;

static MEMORY_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

/// Sets the memory that this process may use. Call it before the node starts its threads.
pub fn set_memory_limit(bytes: u64) {
    MEMORY_BYTES.store(bytes, Ordering::Relaxed);
}

/// The value of [`set_memory_limit`].
#[must_use]
pub fn memory_limit() -> u64 {
    MEMORY_BYTES.load(Ordering::Relaxed)
}

/// The number of cores by which a node sizes its thread pools.
#[must_use]
pub fn cores() -> usize {
    threads_for(CORE_BYTES)
}

/// The size of a pool with one thread per core, if the node needs `bytes_each` of memory for each.
#[must_use]
pub fn threads_for(bytes_each: u64) -> usize {
    // This respects the CPU quota and the CPU set of a container.
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    fitting(cpus, MEMORY_BYTES.load(Ordering::Relaxed), bytes_each)
}

fn fitting(cpus: usize, memory_bytes: u64, bytes_each: u64) -> usize {
    usize::try_from(memory_bytes / bytes_each).unwrap_or(usize::MAX).clamp(1, cpus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_container_on_a_large_host_uses_few_cores() {
        let cores = [1, 64, 256, 65_536].map(|megabytes| fitting(96, megabytes << 20, CORE_BYTES));
        assert_eq!(cores, [1, 2, 8, 96]);
    }
}
