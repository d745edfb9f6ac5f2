//! Counts the system calls of running processes with `perf stat`. Counting slows them down, so it
//! must not overlap a measurement of time.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

const ALL: &str = "raw_syscalls:sys_enter";
const SYNCS: &str = "syscalls:sys_enter_fsync,syscalls:sys_enter_fdatasync";

/// A running count.
pub(crate) struct SystemCalls(Child);

impl SystemCalls {
    /// Returns `None` if `perf` is not installed, or may not trace the processes.
    pub(crate) fn start(pids: &[u32]) -> Option<Self> {
        Self::of(ALL, pids)
    }

    /// [`SystemCalls::start`] for the calls that sync a file.
    pub(crate) fn syncs(pids: &[u32]) -> Option<Self> {
        Self::of(SYNCS, pids)
    }

    fn of(events: &str, pids: &[u32]) -> Option<Self> {
        let pids = Vec::from_iter(pids.iter().map(u32::to_string)).join(",");
        // `perf` counts while `cat` runs, which is until its input closes.
        let mut perf = Command::new("perf");
        perf.args(["stat", "-x,", "-e", events, "-p", &pids, "--", "cat"]);
        perf.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut perf = perf.spawn().ok()?;
        // The echo shows that the count has begun.
        let (input, output) = perf.stdin.as_mut().zip(perf.stdout.as_mut())?;
        if input.write_all(b"\n").and_then(|()| output.read_exact(&mut [0])).is_err() {
            let _ = perf.wait();
            return None;
        }
        Some(Self(perf))
    }

    pub(crate) fn finish(self) -> Option<u64> {
        parse(&String::from_utf8_lossy(&self.0.wait_with_output().ok()?.stderr))
    }
}

fn parse(report: &str) -> Option<u64> {
    let lines = report.lines().filter(|line| line.contains("syscalls:sys_enter"));
    let counts = lines.map(|line| line.split(',').next()?.parse::<u64>().ok());
    counts.reduce(|sum, count| Some(sum? + count?))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_is_read_from_the_report_and_a_missing_one_is_not_zero() {
        assert_eq!(parse("a warning\n2917,,raw_syscalls:sys_enter,16700,100.00,,\n"), Some(2_917));
        assert_eq!(parse("<not counted>,,raw_syscalls:sys_enter,0,100.00,,\n"), None);
        let syncs = "3,,syscalls:sys_enter_fsync,1,100.00,,\n4,,syscalls:sys_enter_fdatasync,1,,\n";
        assert_eq!((parse(syncs), parse("")), (Some(7), None));
    }
}
