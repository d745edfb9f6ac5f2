//! The parts of a node that must not end while it runs: membership, leases, proposals,
//! queues for peers, the session directory and more. Each is an actix actor around a task; when that has
//! panicked, the actor starts it anew with its state rebuilt.
//!
//! The task runs on the runtime where its work belongs, over pure machines. It is made again from what
//! outlives it: the replicated state, the spool on disk, the broker. What it held in memory only was not
//! acknowledged yet.

use std::sync::Arc;
use std::time::Duration;

use actix::fut::wrap_future;
use actix::{
    Actor, ActorContext as _, ActorFutureExt as _, Arbiter, ArbiterHandle, AsyncContext as _,
    Context,
};
use spanmq_mqtt::metrics::Counter;
use spanmq_raft::{Make, RaftOptions, Work};
use tokio::runtime::Handle;

/// Pause before a part is started again: one that panics at once must not take a core.
const PAUSE: Duration = Duration::from_millis(500);

/// One part of the node.
struct Part {
    /// For the log.
    name: String,
    runtime: Handle,
    make: Make,
    restarts: Arc<Counter>,
}

impl Actor for Part {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let task = self.runtime.spawn((self.make)());
        ctx.spawn(wrap_future(task).map(|ended, part: &mut Self, ctx: &mut Context<Self>| {
            // Otherwise it has done its work, or the node stops.
            if ended.is_err_and(|error| error.is_panic()) {
                part.restarts.inc();
                tracing::error!(part = %part.name, "a part of the node panicked; it starts again");
                ctx.run_later(PAUSE, Self::started);
            } else {
                ctx.stop();
            }
        }));
    }
}

/// Keeps parts alive. Cheap to clone; works from any thread.
#[derive(Clone)]
pub(crate) struct Wards {
    actors: ArbiterHandle,
    runtime: Handle,
    restarts: Arc<Counter>,
}

impl Wards {
    /// Must be called on an actix system, which has to live as long as the node. The parts run on
    /// `runtime`.
    pub(crate) fn start(runtime: Handle) -> Self {
        Self { actors: Arbiter::current(), runtime, restarts: Arc::default() }
    }

    /// How often a part has panicked.
    pub(crate) fn restarts(&self) -> Arc<Counter> {
        self.restarts.clone()
    }

    /// Starts a part, and again whenever it has panicked. It may end by itself.
    pub(crate) fn keep<W>(
        &self,
        name: impl Into<String>,
        mut make: impl FnMut() -> W + Send + 'static,
    ) where
        W: Future<Output = ()> + Send + 'static,
    {
        self.begin(name.into(), self.runtime.clone(), Box::new(move || Box::pin(make()) as Work));
    }

    fn begin(&self, name: String, runtime: Handle, make: Make) {
        let part = Part { name, runtime, make, restarts: self.restarts.clone() };
        // False: the node stops.
        self.actors.spawn_fn(move || drop(part.start()));
    }

    /// Options with which the tasks of the Raft group are kept alive here, too.
    pub(crate) fn of_raft(&self, options: RaftOptions) -> RaftOptions {
        let wards = self.clone();
        let keeper = spanmq_raft::Keeper::new(move |runtime, name, make| {
            wards.begin(format!("raft: {name}"), runtime.clone(), make);
        });
        RaftOptions { keeper, ..options }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::sync::mpsc;

    use super::*;

    #[actix_rt::test]
    async fn a_part_that_panics_is_made_again_and_one_that_ends_is_not() {
        let wards = Wards::start(Handle::current());
        let (tell, mut told) = mpsc::unbounded_channel();
        let runs = Arc::new(AtomicU32::new(0));
        wards.keep("test", move || {
            let (run, tell) = (runs.fetch_add(1, Ordering::SeqCst), tell.clone());
            async move {
                tell.send(run).unwrap();
                assert!(run > 1, "a test wants this");
            }
        });
        for run in 0..3 {
            assert_eq!(told.recv().await, Some(run));
        }
        assert_eq!(told.recv().await, None, "it has ended, and its maker with it");
        assert_eq!(wards.restarts().get(), 2);
    }
}
