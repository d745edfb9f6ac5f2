//! A thread that writes the journals of all homes, so that their writes share its wake-ups.
//!
//! Each journal is a task, and makes its blocking calls itself. Before a call that may take long, it
//! hands the other tasks to another thread, so one slow journal does not hold back the others. A write
//! that hangs without warning does stop them all, but they are on the same disk.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spanmq_clock::Stopwatch;
use spanmq_host::block_in_place;
use tokio::runtime::{Handle, Runtime};

/// A call that should be quick and takes this long shows that the disk is slow.
const SLOW_FROM: Duration = Duration::from_millis(50);
/// For this long afterwards, each journal gets a thread for each of its calls.
const SLOW_FOR: Duration = Duration::from_secs(10);
/// How many long calls run without holding back other journals: one for each home of a single node.
/// Without a limit, a busy CPU leads to more threads than calls, because a thread that has not been
/// scheduled yet does not count as idle.
const LONG_CALLS_MAX: usize = 12;

/// A runtime for tasks that write files. Cheap to clone; it ends with its last clone.
#[derive(Clone)]
pub struct DiskThread(Arc<Inner>);

struct Inner {
    runtime: Option<Runtime>,
    handle: Handle,
    slow_at: Mutex<Option<Instant>>,
    writes: Stopwatch,
}

impl DiskThread {
    /// Starts the thread. It can wait for sockets only if it `has_sockets`.
    ///
    /// # Errors
    /// The operating system refuses the thread or its descriptors.
    pub fn start(name: &str, has_sockets: bool) -> io::Result<Self> {
        if spanmq_host::is_simulated() {
            return Ok(Self::on(Handle::current(), None));
        }
        let mut builder = spanmq_host::runtime(name, 1);
        builder.max_blocking_threads(LONG_CALLS_MAX);
        if has_sockets {
            builder.enable_io();
        }
        let runtime = builder.enable_time().build()?;
        Ok(Self::on(runtime.handle().clone(), Some(runtime)))
    }

    fn on(handle: Handle, runtime: Option<Runtime>) -> Self {
        let (slow_at, writes) = Default::default();
        Self(Arc::new(Inner { runtime, handle, slow_at, writes }))
    }

    /// The stopwatch with which the tasks time their writes.
    #[must_use]
    pub fn writes(&self) -> &Stopwatch {
        &self.0.writes
    }

    #[must_use]
    pub fn runtime(&self) -> &Handle {
        &self.0.handle
    }

    /// Runs blocking `work` for a task of this thread. The other tasks wait only if it is expected to
    /// be quick, as a small write to the page cache is.
    pub fn run<T>(&self, is_quick: bool, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let is_slow = self.0.slow_at.lock().is_some_and(|at| began.duration_since(at) < SLOW_FOR);
        let result = if is_quick && !is_slow { work() } else { block_in_place(work) };
        if is_quick && began.elapsed() >= SLOW_FROM {
            *self.0.slow_at.lock() = Some(Instant::now());
        }
        result
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // Do not wait: the last clone may be dropped in a task.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::mpsc;

    use super::*;

    const FAILURE_LIMIT: Duration = Duration::from_secs(30);

    /// Blocks one task in `run`, and checks that another runs meanwhile.
    fn others_continue(disk: &DiskThread, is_quick: bool) {
        let ((begin, begun), (finish, finished)) = (mpsc::channel(), mpsc::channel::<()>());
        let (blocked, other) = (disk.clone(), begin.clone());
        disk.runtime().spawn(async move {
            blocked.run(is_quick, || begin.send("blocked").map(|()| finished.recv()))
        });
        assert_eq!(begun.recv_timeout(FAILURE_LIMIT), Ok("blocked"));
        disk.runtime().spawn(async move { other.send("other") });
        assert_eq!(begun.recv_timeout(FAILURE_LIMIT), Ok("other"));
        drop(finish);
    }

    #[test]
    fn long_call_does_not_hold_back_other_journals() {
        others_continue(&DiskThread::start("test", false).unwrap(), false);
    }

    #[test]
    fn burst_of_long_calls_completes_on_a_limited_number_of_threads() {
        const CALLS: usize = 4 * LONG_CALLS_MAX;
        let (disk, (done, threads)) = (DiskThread::start("test", false).unwrap(), mpsc::channel());
        for (task, done) in vec![(disk.clone(), done); CALLS] {
            disk.runtime().spawn(async move {
                task.run(false, || std::thread::sleep(SLOW_FROM));
                done.send(std::thread::current().id())
            });
        }
        let next = |_| threads.recv_timeout(FAILURE_LIMIT).expect("each call ends");
        let used: HashSet<_> = (0..CALLS).map(next).collect();
        assert!(used.len() <= LONG_CALLS_MAX + 1, "{} threads", used.len());
    }

    #[test]
    fn slow_write_makes_the_next_ones_run_in_parallel() {
        let disk = DiskThread::start("test", false).unwrap();
        disk.run(true, || std::thread::sleep(SLOW_FROM));
        others_continue(&disk, true);
    }
}
