//! A child process under test, and its CPU time, memory and wake-ups.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// The open file limit to request. The workloads hold almost as many connections.
const DESCRIPTORS: u64 = 20_000;

/// Raises the usual limit of 1,024 open files as far as allowed, for the generator and its children.
pub(crate) fn allow_descriptors() -> nix::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, soft.max(hard.min(DESCRIPTORS)), hard)
}

/// The processes that a run measures.
pub(crate) trait Monitored {
    fn pids(&self) -> Vec<u32>;

    /// User and system time of all processes so far.
    fn cpu(&self) -> anyhow::Result<Duration> {
        // Use the process's CPU clock, which counts nanoseconds. The 10 ms resolution of
        // `/proc/PID/stat` is too coarse for workloads that use only about that much CPU.
        let of = |pid: u32| {
            let clock = clock_getcpuclockid(Pid::from_raw(pid.try_into()?))?;
            Ok(Duration::from(clock.now()?))
        };
        self.pids().into_iter().map(of).sum()
    }

    /// Resident memory of all processes in bytes.
    fn memory(&self) -> anyhow::Result<u64> {
        self.pids().into_iter().map(|pid| size(pid, "VmRSS:")).sum()
    }

    /// The bytes that all processes have passed to `write` and its like, which excludes `send`.
    fn written(&self) -> anyhow::Result<u64> {
        let of = |pid: u32| number(&fs::read_to_string(format!("/proc/{pid}/io"))?, "wchar:");
        self.pids().into_iter().map(of).sum()
    }

    fn threads(&self) -> anyhow::Result<Threads> {
        let mut waits = HashMap::new();
        for pid in self.pids() {
            for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
                let thread = thread?;
                // A thread may end between the listing and this read.
                if let Ok(status) = fs::read_to_string(thread.path().join("status")) {
                    waits.insert(thread.file_name(), number(&status, "voluntary_ctxt_switches:")?);
                }
            }
        }
        Ok(Threads { waits })
    }
}

/// The threads of some processes at one moment.
pub(crate) struct Threads {
    /// By thread ID: how often the thread has blocked. Each time costs a wake-up.
    waits: HashMap<OsString, u64>,
}

impl Threads {
    pub(crate) fn count(&self) -> usize {
        self.waits.len()
    }

    /// The wake-ups since an earlier moment, without those of threads that have ended meanwhile.
    pub(crate) fn wake_ups_since(&self, earlier: &Self) -> u64 {
        let before = |id| earlier.waits.get(id).copied().unwrap_or(0);
        self.waits.iter().map(|(id, waits)| waits.saturating_sub(before(id))).sum()
    }
}

/// A size in `/proc/PID/status`, in bytes.
fn size(pid: u32, key: &str) -> anyhow::Result<u64> {
    Ok(number(&fs::read_to_string(format!("/proc/{pid}/status"))?, key)? * 1024)
}

fn number(status: &str, key: &str) -> anyhow::Result<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(key)).context(key.to_owned())?;
    Ok(line.trim_end_matches("kB").trim().parse()?)
}

/// A child process that is killed on drop.
pub(crate) struct Process {
    child: Child,
    /// The child's standard input. A SpanMQ node exits when this pipe closes, so it does not
    /// outlive a killed load generator.
    _stdin: Option<ChildStdin>,
    log: std::path::PathBuf,
}

impl Process {
    /// Starts a command line whose words are separated by spaces; its output goes to `log`.
    pub(crate) fn start(command: &str, log: &Path) -> anyhow::Result<Self> {
        let mut words = command.split_whitespace();
        let program = words.next().context("an empty start command")?;
        let file = fs::File::create(log)?;
        let mut child = Command::new(program)
            .args(words)
            .stdin(Stdio::piped())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("cannot start `{command}`; is {program} installed?"))?;
        let stdin = child.stdin.take();
        Ok(Self { child, _stdin: stdin, log: log.to_owned() })
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// A size in `/proc/PID/status`, such as `VmRSS:`, in bytes.
    pub(crate) fn status(&self, key: &str) -> anyhow::Result<u64> {
        size(self.id(), key)
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Checks that the process is still running.
    ///
    /// # Errors
    /// When the process has exited. The error includes its output.
    pub(crate) fn ensure_running(&mut self) -> anyhow::Result<()> {
        let Some(status) = self.child.try_wait()? else { return Ok(()) };
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        anyhow::bail!("the process exited ({status}):\n{log}")
    }
}

impl Monitored for Process {
    fn pids(&self) -> Vec<u32> {
        vec![self.id()]
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct ThisProcess;

    impl Monitored for ThisProcess {
        fn pids(&self) -> Vec<u32> {
            vec![std::process::id()]
        }
    }

    #[test]
    fn sleeps_count_as_wake_ups() -> anyhow::Result<()> {
        let before = ThisProcess.threads()?;
        (0..50).for_each(|_| std::thread::sleep(Duration::from_millis(2)));
        // A sleep does not block if the thread is preempted until its timer has expired.
        assert!(ThisProcess.threads()?.wake_ups_since(&before) >= 25);
        assert_eq!(before.wake_ups_since(&before), 0);
        Ok(())
    }
}
