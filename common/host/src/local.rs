//! A thread for tasks that are not `Send`, such as actors.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc;

/// How long a thread for blocking work waits for more. Idle threads take turns, so with a longer time
/// periodic work would keep all threads of a burst alive.
const IDLE_LIMIT: Duration = Duration::from_secs(1);

type Job = Box<dyn FnOnce() + Send>;

/// A handle to a thread with a runtime of its own, which ends with its last handle. In a simulation, its
/// tasks run on the runtime of the node.
#[derive(Debug, Clone)]
pub struct LocalThread(mpsc::UnboundedSender<Job>);

impl LocalThread {
    /// Starts the thread `name`. Its threads for blocking work are named `helpers`.
    ///
    /// # Errors
    /// The operating system cannot create the thread or its runtime.
    pub fn start(name: String, helpers: &'static str) -> io::Result<Self> {
        let (sender, mut jobs) = mpsc::unbounded_channel::<Job>();
        let run = async move {
            while let Some(job) = jobs.recv().await {
                // A panic ends only this task.
                tokio::task::spawn_local(async { job() });
            }
        };
        if crate::is_simulated() {
            tokio::task::spawn_local(run);
            return Ok(Self(sender));
        }
        let (report, started) = std::sync::mpsc::channel();
        std::thread::Builder::new().name(name).spawn(move || {
            let mut builder = Builder::new_current_thread();
            builder.thread_name(helpers).thread_keep_alive(IDLE_LIMIT).enable_all();
            match builder.build_local(LocalOptions::default()) {
                Err(error) => drop(report.send(error)),
                Ok(runtime) => {
                    drop(report);
                    runtime.block_on(run);
                }
            }
        })?;
        started.recv().map_or(Ok(Self(sender)), Err)
    }

    /// Runs `job` on the thread, where it may spawn local tasks. Jobs wait without a limit, so use them
    /// only to start tasks.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        // The thread lives as long as this handle.
        let _ = self.0.send(Box::new(job));
    }
}
