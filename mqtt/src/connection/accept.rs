//! The accept loop of a listener.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::net::{TcpListener, TcpStream};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{oneshot, watch};

use super::abandoned::presence;
use super::accept_queue::{AcceptQueue, Presence};
use super::storm::Storm;
use crate::config::Transport;
use crate::mailbox::Mailbox;
use crate::net::listener::{Accepted, Gate, ListenerState};
use crate::worker::WorkerCell;
use crate::worker::mail::Mail;
use crate::worker::shared::Shared;

/// Pause after a failed `accept`, which usually means that file descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// During a connection storm, a worker that accepts connections itself stops doing so if none
/// arrives for this long.
const RUN_IDLE_TIMEOUT: Duration = Duration::from_millis(5);

/// A listening socket registered with this thread's runtime: each new connection wakes the thread.
type Watched = AsyncFd<Arc<TcpListener>>;
/// A connection that no limit has admitted yet.
type Arrived = (TcpStream, SocketAddr);

/// The state needed to accept connections for one listener, on any thread.
#[derive(Clone)]
struct Acceptor {
    shared: Arc<Shared>,
    gate: Arc<Gate>,
    /// The current version of the listener. The channel closes when the socket has to.
    state: watch::Receiver<Arc<ListenerState>>,
    socket: Arc<TcpListener>,
}

/// Accepts connections until it is dropped, and distributes them round-robin to the workers.
/// During a connection storm, the workers take turns at accepting batches themselves.
///
/// Avoids tokio's listener, which would register each socket with this thread before its worker
/// gets it.
pub(crate) async fn accept(
    shared: Arc<Shared>,
    gate: Arc<Gate>,
    state: watch::Receiver<Arc<ListenerState>>,
    socket: Arc<TcpListener>,
) {
    // Let workers accept batches of connections themselves only for plain TCP, because TLS
    // handshakes are slow and must be spread over all workers.
    let has_runs = matches!(state.borrow().config.transport, Transport::Tcp);
    let mut storm = Storm::new(shared.workers.len(), Instant::now());
    let acceptor = Acceptor { shared: shared.clone(), gate, state, socket };
    let (mut listener, mut went_idle) = (acceptor.watch().await, false);
    let mut queue = AcceptQueue::new();
    for worker in shared.workers.iter().cycle() {
        let may_run = has_runs && !went_idle && queue.is_empty();
        let count = if let Some(run) = storm.run().filter(|_| may_run) {
            drop(listener);
            let count = acceptor.clone().run_on(worker, run).await;
            (listener, went_idle) = (acceptor.watch().await, count < run);
            count
        } else {
            let accepted = loop {
                if let Some(accepted) = acceptor.next(&listener, &mut queue).await {
                    break accepted;
                }
            };
            worker.send(Mail::Spawn(Box::new(|cell| super::spawn(cell, accepted))));
            went_idle = false;
            1
        };
        storm.accepted(count, Instant::now());
    }
}

impl Acceptor {
    /// Lets a worker accept up to `run` connections itself. Returns how many it accepted.
    async fn run_on(self, worker: &Mailbox<Mail>, run: usize) -> usize {
        let (count_tx, count_rx) = oneshot::channel();
        worker.send(Mail::Spawn(Box::new(move |cell| {
            let accepting = async move { count_tx.send(self.accept_run(cell, run).await) };
            tokio::task::spawn_local(accepting);
        })));
        count_rx.await.unwrap_or(0)
    }

    async fn accept_run(self, worker: WorkerCell, run: usize) -> usize {
        let listener = self.watch().await;
        let mut count = 0;
        while count < run && !self.shared.stop.has_begun() && self.state.has_changed().is_ok() {
            if self.ready_at(spanmq_clock::Instant::now()).is_some() {
                break;
            }
            let Ok(Ok((stream, peer))) =
                tokio::time::timeout(RUN_IDLE_TIMEOUT, connection(&listener)).await
            else {
                // Stop after a timeout or an error. Do not log the error: the listener's own accept
                // loop hits it too, and logs it.
                break;
            };
            count += 1;
            if let Some(accepted) = self.admit(stream, peer).await {
                super::spawn(worker.clone(), accepted);
            }
        }
        count
    }

    /// Admits the next connection. Returns `None` if there is none yet, or a limit refuses it.
    async fn next(&self, listener: &Watched, queue: &mut AcceptQueue<Arrived>) -> Option<Accepted> {
        let (now, metrics) = (spanmq_clock::Instant::now(), &self.shared.metrics);
        if let Some(ready_at) = self.ready_at(now) {
            let mut versions = self.state.clone();
            versions.mark_unchanged();
            tokio::select! {
                () = tokio::time::sleep(ready_at - now) => {}
                Ok(()) = versions.changed() => {}
                arrived = self.arrival(listener), if queue.has_room(self.gate.free()) => {
                    queue.push(arrived?);
                    metrics.accepts_delayed.inc();
                }
            }
            return None;
        }
        let state = self.state();
        let waited = queue.pop(now, |(stream, _)| {
            let found = presence(stream, &state.config);
            metrics.connects_left.add((found == Presence::GaveUp).into());
            found
        });
        let (stream, peer) = match waited {
            Some(waited) => waited,
            None => self.arrival(listener).await?,
        };
        self.admit(stream, peer).await
    }

    /// The next connection from the listen backlog, or `None` if `accept` fails.
    async fn arrival(&self, listener: &Watched) -> Option<Arrived> {
        let error = match connection(listener).await {
            Ok(arrived) => return Some(arrived),
            Err(error) => error,
        };
        tracing::warn!(listener = %self.state().config.name, %error, "accept failed");
        tokio::time::sleep(ACCEPT_RETRY).await;
        None
    }

    fn state(&self) -> Arc<ListenerState> {
        self.state.borrow().clone()
    }

    /// When the connection rates and the node's load allow the next connection, or `None` if they
    /// already do.
    fn ready_at(&self, now: spanmq_clock::Instant) -> Option<spanmq_clock::Instant> {
        let unloaded_at = self.shared.admission.accept_pause().map(|pause| now + pause);
        self.state.borrow().ready_at(now).max(self.gate.ready_at(now)).max(unloaded_at)
    }

    async fn admit(&self, stream: TcpStream, peer: SocketAddr) -> Option<Accepted> {
        let Self { shared, gate, .. } = self;
        let (state, limits) = (self.state(), &gate.limits());
        shared.metrics.accepted.inc();
        state.count_accepted();
        gate.count_accepted();
        shared.admission.count_accepted();
        // With an external auth service, wait until the number of pending connections is below its
        // limit instead of refusing this one. The wait is short, because a connection then counts
        // as pending only until its CONNECT is read.
        if shared.ports.authenticate.uses_services() {
            gate.wait_for_capacity(limits, &shared.metrics).await;
        }
        if shared.stop.has_begun() {
            return None;
        }
        let permit = gate.admit(limits, &state, &shared.metrics, peer.ip())?;
        Some(Accepted { stream: stream.into(), peer, listener: state, permit })
    }

    async fn watch(&self) -> Watched {
        loop {
            #[expect(
                deprecated,
                reason = "the listener owns its descriptor; the successor is unsafe"
            )]
            match AsyncFd::try_with_interest(self.socket.clone(), Interest::READABLE) {
                Ok(listener) => return listener,
                Err(refused) => {
                    let (_, error) = refused.into_parts();
                    tracing::error!(listener = %self.state().config.name, %error, "cannot poll the listener; retrying");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }
}

async fn connection(listener: &Watched) -> std::io::Result<Arrived> {
    // Yield regularly, so that a listen backlog that never empties cannot starve other tasks.
    tokio::task::coop::consume_budget().await;
    listener.async_io(Interest::READABLE, |socket| socket.accept()).await
}
