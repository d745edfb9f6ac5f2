//! The threads of the link actors: `links-0`, which also runs the reconciler, and further ones up
//! to the number of cores. A thread starts with its first actor, and has no timer of its own.

use std::collections::HashMap;
use std::io;
use std::num::NonZeroUsize;
use std::time::Duration;

use actix::{Arbiter, ArbiterHandle, System};
use tokio::runtime::{Builder, Runtime};

/// How long a thread for blocking work waits for more. Idle threads take turns, so with a longer time
/// the periodic work of links would keep all threads of a burst alive.
const IDLE_LIMIT: Duration = Duration::from_secs(1);

/// The runtime for one thread of link actors.
pub(crate) fn runtime() -> io::Result<Runtime> {
    let mut builder = Builder::new_current_thread();
    builder.thread_name("links-work").thread_keep_alive(IDLE_LIMIT).enable_all().build()
}

/// Assigns the actors of links to threads.
pub(crate) struct Threads {
    /// One entry per core; `None` until the thread is needed.
    started: Vec<Option<ArbiterHandle>>,
    /// The number of each link's first thread. It never changes, so an actor that is stopping
    /// shares its thread with its successor.
    first: HashMap<String, usize>,
}

impl Threads {
    /// Call this on `links-0`.
    pub(crate) fn new() -> Self {
        let mut started = vec![Some(Arbiter::current())];
        started.resize(std::thread::available_parallelism().map_or(1, NonZeroUsize::get), None);
        Self { started, first: HashMap::new() }
    }

    /// The thread that is `offset` places after the link's first one. A new link begins on the
    /// thread with the fewest links.
    pub(crate) fn of(&mut self, link: &str, offset: usize) -> ArbiterHandle {
        let first = self.first.get(link).copied().unwrap_or_else(|| {
            let mut links = vec![0_usize; self.started.len()];
            self.first.values().for_each(|thread| links[*thread] += 1);
            (0..links.len()).min_by_key(|thread| links[*thread]).unwrap_or(0)
        });
        self.first.insert(link.to_owned(), first);
        let number = (first + offset) % self.started.len();
        let start = || {
            start(number).unwrap_or_else(|error| {
                tracing::warn!(%error, number, "a link thread cannot be started; using links-0");
                Arbiter::current()
            })
        };
        self.started[number].get_or_insert_with(start).clone()
    }

    pub(crate) fn forget(&mut self, link: &str) {
        self.first.remove(link);
    }
}

fn start(number: usize) -> io::Result<ArbiterHandle> {
    let ((sender, receiver), runtime) = (std::sync::mpsc::channel(), runtime()?);
    std::thread::Builder::new().name(format!("links-{number}")).spawn(move || {
        System::with_tokio_rt(|| runtime).block_on(async move {
            let _ = sender.send(Arbiter::current());
            std::future::pending::<()>().await;
        });
    })?;
    receiver.recv().map_err(|_| io::Error::other("the thread failed during startup"))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn name(thread: ArbiterHandle) -> String {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        thread.spawn_fn(|| drop(sender.send(std::thread::current().name().map(str::to_owned))));
        receiver.await.unwrap().unwrap()
    }

    #[test]
    fn link_threads_start_on_demand_and_take_links_evenly() {
        System::new().block_on(async {
            let mut threads = Threads::new();
            threads.started.resize(3, None);
            let own = name(threads.of("a", 0)).await;
            assert_eq!(threads.started.iter().flatten().count(), 1);
            assert_eq!(name(threads.of("b", 0)).await, "links-1");
            assert_eq!(name(threads.of("b", 1)).await, "links-2");
            assert_eq!(name(threads.of("b", 2)).await, own);
            assert_eq!(name(threads.of("c", 0)).await, "links-2");
            threads.forget("b");
            assert_eq!(name(threads.of("d", 0)).await, "links-1");
        });
    }
}
