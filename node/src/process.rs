//! Reads this process's resource usage from the operating system, and reserves file descriptors.

use std::path::Path;
use std::time::Duration;

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::time::TimeValLike as _;
use spanmq_api::ports::ProcessView;

use crate::cgroup;

/// Number of file descriptors for which the kernel's table is sized at startup. This takes 1 MiB.
const DESCRIPTORS_RESERVED: u64 = 131_072;

/// The most resident pages of files that count as needed: about the code that a busy node runs.
const CODE_BYTES_MAX: u64 = 16 << 20;

/// Grows the file descriptor table in advance. Call it before a second thread starts.
///
/// Linux doubles the table when it is full, and in a multi-threaded process then waits for an RCU
/// grace period: 10 to 20 ms in which no thread can accept a connection or open a file.
pub(crate) fn reserve_descriptors() {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
    if let Ok(last) = i32::try_from(limit.min(DESCRIPTORS_RESERVED).saturating_sub(1)) {
        // Grow the table by duplicating stderr to a high descriptor number; it keeps its size after
        // the duplicate is closed. Ignore a failure, which only makes the node slower.
        let _ = rustix::io::fcntl_dupfd_cloexec(std::io::stderr(), last);
    }
}

/// Returns the container's memory limit or the machine's total memory in bytes, whichever is lower.
/// `None` if neither can be read.
pub(crate) fn machine_memory() -> Option<u64> {
    let container = cgroup::limit(Path::new("/"));
    container.into_iter().chain(kibibytes("/proc/meminfo", "MemTotal:")).min()
}

/// Returns the available memory in bytes, of the container or the machine, whichever is lower.
pub(crate) fn available_memory() -> Option<u64> {
    let container = cgroup::memory(Path::new("/")).map(|it| it.limit.saturating_sub(it.used));
    container.into_iter().chain(kibibytes("/proc/meminfo", "MemAvailable:")).min()
}

pub(crate) fn resident_memory() -> Option<u64> {
    kibibytes("/proc/self/status", "VmRSS:")
}

/// The resident memory that the kernel cannot take back. Refusing clients would not reduce the rest,
/// which is rarely used code, and depends mostly on how the kernel has cached the program.
pub(crate) fn needed_memory() -> Option<u64> {
    let files = kibibytes("/proc/self/status", "RssFile:").unwrap_or(0);
    Some(resident_memory()?.saturating_sub(files.saturating_sub(CODE_BYTES_MAX)))
}

/// Returns this process's CPU, memory and file descriptor usage, as far as the operating system
/// reports it.
pub(crate) fn process() -> ProcessView {
    let usage = getrusage(UsageWho::RUSAGE_SELF).ok();
    let time = |at: nix::sys::time::TimeVal| {
        let micros = u64::try_from(at.num_microseconds()).unwrap_or(0);
        Duration::from_micros(micros)
    };
    let descriptors = std::fs::read_dir("/proc/self/fd").ok();
    ProcessView {
        cpu: usage.map(|usage| time(usage.user_time()) + time(usage.system_time())),
        memory_bytes: resident_memory(),
        // Subtract the descriptor that is used to read the directory.
        descriptors: descriptors.map(|open| open.count().saturating_sub(1) as u64),
        descriptors_max: getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft),
    }
}

fn kibibytes(file: &str, key: &str) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(key))?;
    let kibibytes: u64 = line.trim().trim_end_matches("kB").trim().parse().ok()?;
    Some(kibibytes * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_positive_and_below_total_memory() {
        let (used, total) = (resident_memory().unwrap(), machine_memory().unwrap());
        assert!(used > 0 && used < total);
    }

    #[test]
    fn process_reports_cpu_time_and_open_descriptors() {
        let process = process();
        assert!(process.cpu.unwrap() > Duration::ZERO);
        let (open, max) = (process.descriptors.unwrap(), process.descriptors_max.unwrap());
        assert!(open >= 3 && open < max, "{open} of {max}");
    }
}
