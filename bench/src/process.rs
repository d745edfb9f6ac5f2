//! A child process under test, watched from outside.

use std::fs;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// The workloads hold up to 10,000 connections.
const DESCRIPTORS: u64 = 20_000;

/// Raises the usual limit of 1,024 open files as far as allowed, for the generator and its children.
pub(crate) fn allow_descriptors() -> nix::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, soft.max(hard.min(DESCRIPTORS)), hard)
}

/// What a run is charged with.
pub(crate) trait Watched {
    /// User and system time of all processes so far.
    fn cpu(&self) -> anyhow::Result<Duration>;
    /// Resident memory of all processes in bytes.
    fn memory(&self) -> anyhow::Result<u64>;
}

/// One process; dropped, it is killed.
pub(crate) struct Process {
    child: Child,
    /// SpanMQ's nodes end when this closes, also when the generator is killed.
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

    /// SIGKILL.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// # Errors
    /// When the process has ended; with what it said.
    pub(crate) fn still_runs(&mut self) -> anyhow::Result<()> {
        let Some(status) = self.child.try_wait()? else { return Ok(()) };
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        anyhow::bail!("it ended ({status}):\n{log}")
    }
}

impl Watched for Process {
    fn cpu(&self) -> anyhow::Result<Duration> {
        // Nanoseconds; `/proc/PID/stat` counts in 10 ms, which is all that some workloads take.
        let clock = clock_getcpuclockid(Pid::from_raw(self.child.id().try_into()?))?;
        Ok(clock.now()?.into())
    }

    fn memory(&self) -> anyhow::Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).context("VmRSS")?;
        let kib: u64 = line.trim().trim_end_matches("kB").trim().parse()?;
        Ok(kib * 1024)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
