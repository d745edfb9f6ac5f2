//! A child process under test, and its CPU and memory usage.

use std::fs;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// The open file limit to request. The workloads hold up to 10,000 connections.
const DESCRIPTORS: u64 = 20_000;

/// Raises the usual limit of 1,024 open files as far as allowed, for the generator and its children.
pub(crate) fn allow_descriptors() -> nix::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, soft.max(hard.min(DESCRIPTORS)), hard)
}

/// The processes whose CPU time and memory a run measures.
pub(crate) trait Monitored {
    /// User and system time of all processes so far.
    fn cpu(&self) -> anyhow::Result<Duration>;
    /// Resident memory of all processes in bytes.
    fn memory(&self) -> anyhow::Result<u64>;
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
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let line = status.lines().find_map(|l| l.strip_prefix(key)).context(key.to_owned())?;
        let kib: u64 = line.trim().trim_end_matches("kB").trim().parse()?;
        Ok(kib * 1024)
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
    fn cpu(&self) -> anyhow::Result<Duration> {
        // Use the process's CPU clock, which counts nanoseconds. The 10 ms resolution of
        // `/proc/PID/stat` is too coarse for workloads that use only about that much CPU.
        let clock = clock_getcpuclockid(Pid::from_raw(self.child.id().try_into()?))?;
        Ok(clock.now()?.into())
    }

    fn memory(&self) -> anyhow::Result<u64> {
        self.status("VmRSS:")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
