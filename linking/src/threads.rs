//! The threads of the link actors: `links-0`, which also runs the reconciler, and further ones up
//! to the number of cores. A thread starts with its first actor, and has no timer of its own.

use std::collections::HashMap;
use std::io;

use actix::{Actor, Addr, Context};
use spanmq_host::LocalThread;

/// The capacity of an actor's mailbox, as actix sets it by default.
const MAILBOX: usize = 16;

pub(crate) fn start(number: usize) -> io::Result<LocalThread> {
    LocalThread::start(format!("links-{number}"), "links-work")
}

/// Creates an actor on `thread`. Its address can be used at once.
pub(crate) fn start_actor<A: Actor<Context = Context<A>>>(
    thread: &LocalThread,
    new: impl FnOnce() -> A + Send + 'static,
) -> Addr<A> {
    let (sender, mailbox) = actix::dev::channel::channel(MAILBOX);
    thread.run(move || drop(Context::with_receiver(mailbox).run(new())));
    Addr::new(sender)
}

/// Assigns the actors of links to threads.
pub(crate) struct Threads {
    /// One entry per core; `None` until the thread is needed.
    started: Vec<Option<LocalThread>>,
    /// The number of each link's first thread. It never changes, so an actor that is stopping
    /// shares its thread with its successor.
    first: HashMap<String, usize>,
}

impl Threads {
    pub(crate) fn new(links_0: LocalThread) -> Self {
        let mut started = vec![Some(links_0)];
        // A seed must give the same run on every machine.
        started.resize(if spanmq_host::is_simulated() { 2 } else { spanmq_host::cores() }, None);
        Self { started, first: HashMap::new() }
    }

    /// The thread that is `offset` places after the link's first one. A new link begins on the
    /// thread with the fewest links.
    pub(crate) fn of(&mut self, link: &str, offset: usize) -> LocalThread {
        let first = self.first.get(link).copied().unwrap_or_else(|| {
            let mut links = vec![0_usize; self.started.len()];
            self.first.values().for_each(|thread| links[*thread] += 1);
            (0..links.len()).min_by_key(|thread| links[*thread]).unwrap_or(0)
        });
        self.first.insert(link.to_owned(), first);
        let number = (first + offset) % self.started.len();
        let links_0 = self.started[0].clone().expect("the first thread is always started");
        let start = || {
            start(number).unwrap_or_else(|error| {
                tracing::warn!(%error, number, "a link thread cannot be started; using links-0");
                links_0
            })
        };
        self.started[number].get_or_insert_with(start).clone()
    }

    pub(crate) fn forget(&mut self, link: &str) {
        self.first.remove(link);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn name(thread: LocalThread) -> String {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        thread.run(|| drop(sender.send(std::thread::current().name().map(str::to_owned))));
        receiver.await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn link_threads_start_on_demand_and_take_links_evenly() {
        let mut threads = Threads::new(start(0).unwrap());
        threads.started.resize(3, None);
        let own = name(threads.of("a", 0)).await;
        assert_eq!(threads.started.iter().flatten().count(), 1);
        assert_eq!(name(threads.of("b", 0)).await, "links-1");
        assert_eq!(name(threads.of("b", 1)).await, "links-2");
        assert_eq!(name(threads.of("b", 2)).await, own);
        assert_eq!(name(threads.of("c", 0)).await, "links-2");
        threads.forget("b");
        assert_eq!(name(threads.of("d", 0)).await, "links-1");
    }
}
