//! Limits a process's share of the CPU as a control group does, but without privileges: it runs for a
//! part of each period, and is stopped for the rest.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The period of Linux's CPU quotas.
const PERIOD: Duration = Duration::from_millis(100);

/// A limit that lasts until this is dropped. Do not kill the process meanwhile.
pub struct CpuLimit(Option<(Sender<()>, JoinHandle<()>)>);

impl CpuLimit {
    /// Lets the process `pid` run for `percent` % of the time.
    #[must_use]
    pub fn start(pid: u32, percent: u8) -> Self {
        let (pid, running) =
            (Pid::from_raw(pid.cast_signed()), PERIOD * percent.min(100).into() / 100);
        let (end, ended) = channel();
        let limiter = thread::spawn(move || {
            while ended.recv_timeout(running) == Err(RecvTimeoutError::Timeout)
                && kill(pid, Signal::SIGSTOP).is_ok()
            {
                thread::sleep(PERIOD - running);
                // If the process has ended, the next signal fails too.
                let _ = kill(pid, Signal::SIGCONT);
            }
        });
        Self(Some((end, limiter)))
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        if let Some((end, limiter)) = self.0.take() {
            drop(end);
            let _ = limiter.join();
        }
    }
}
