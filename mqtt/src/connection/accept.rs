//! The accept loop of a listener.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::net::{TcpListener, TcpStream};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::oneshot;

use super::storm::Storm;
use crate::config::Transport;
use crate::mailbox::Mailbox;
use crate::net::listener::{Accepted, Gate, ListenerState};
use crate::worker::WorkerCell;
use crate::worker::mail::Mail;
use crate::worker::shared::Shared;

/// Pause after accept failed, which mostly means that descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// A worker's run ends early when no connection comes for so long.
const LULL: Duration = Duration::from_millis(5);

/// A listener that this thread's runtime watches: each connection wakes the thread.
type Watched = AsyncFd<Arc<TcpListener>>;

/// What it takes to accept for one listener, on any thread.
#[derive(Clone)]
struct Acceptor {
    shared: Arc<Shared>,
    gate: Arc<Gate>,
    state: Arc<ListenerState>,
    socket: Arc<TcpListener>,
}

/// Accepts until the instance stops. Connections go round the workers; in a storm they take turns at
/// accepting.
///
/// Not tokio's listener, which would register each socket with this thread before its worker gets it.
pub(crate) async fn accept(
    shared: Arc<Shared>,
    gate: Arc<Gate>,
    state: Arc<ListenerState>,
    socket: TcpListener,
) {
    // TLS handshakes take long enough to need all workers at once.
    let has_runs = matches!(state.config.transport, Transport::Tcp);
    let mut storm = Storm::new(shared.workers.len(), Instant::now());
    let acceptor = Acceptor { shared: shared.clone(), gate, state, socket: Arc::new(socket) };
    let (mut listener, mut is_lull) = (acceptor.watch().await, false);
    for worker in shared.workers.iter().cycle() {
        let count = if let Some(run) = storm.run().filter(|_| has_runs && !is_lull) {
            drop(listener);
            let count = acceptor.clone().run_on(worker, run).await;
            (listener, is_lull) = (acceptor.watch().await, count < run);
            count
        } else {
            let accepted = loop {
                if let Some(accepted) = acceptor.next(&listener).await {
                    break accepted;
                }
            };
            worker.send(Mail::Spawn(Box::new(|cell| super::spawn(cell, accepted))));
            is_lull = false;
            1
        };
        storm.accepted(count, Instant::now());
    }
}

impl Acceptor {
    /// Has a worker accept up to `run` connections for itself. Yields how many came.
    async fn run_on(self, worker: &Mailbox<Mail>, run: usize) -> usize {
        let (tell, told) = oneshot::channel();
        worker.send(Mail::Spawn(Box::new(move |cell| {
            let accepting = async move { tell.send(self.accept_run(cell, run).await) };
            tokio::task::spawn_local(accepting);
        })));
        told.await.unwrap_or(0)
    }

    async fn accept_run(self, worker: WorkerCell, run: usize) -> usize {
        let listener = self.watch().await;
        let mut count = 0;
        while count < run && !self.shared.is_stopping() {
            self.wait_for_rates().await;
            let Ok(Ok((stream, peer))) = tokio::time::timeout(LULL, connection(&listener)).await
            else {
                // The accept thread meets an error again, and reports it.
                break;
            };
            count += 1;
            if let Some(accepted) = self.admit(stream, peer).await {
                super::spawn(worker.clone(), accepted);
            }
        }
        count
    }

    /// The next connection. `None`: it was refused, or accepting has failed.
    async fn next(&self, listener: &Watched) -> Option<Accepted> {
        self.wait_for_rates().await;
        match connection(listener).await {
            Ok((stream, peer)) => self.admit(stream, peer).await,
            Err(error) => {
                tracing::warn!(listener = %self.state.config.name, %error, "accept failed");
                tokio::time::sleep(ACCEPT_RETRY).await;
                None
            }
        }
    }

    async fn wait_for_rates(&self) {
        self.state.wait_for_rate(&self.shared.metrics).await;
        self.gate.wait_for_rate(&self.shared.metrics).await;
    }

    async fn admit(&self, stream: TcpStream, peer: SocketAddr) -> Option<Accepted> {
        let Self { shared, gate, state, .. } = self;
        let limits = &shared.config.connections;
        shared.metrics.accepted.inc();
        state.count_accepted();
        // With a service, a connection is pending only until its CONNECT is read, so room comes soon.
        if shared.ports.authenticate.uses_services() {
            gate.wait_for_room(limits, &shared.metrics).await;
        }
        if shared.is_stopping() {
            return None;
        }
        let permit = gate.admit(limits, state, &shared.metrics, peer.ip())?;
        Some(Accepted { stream: stream.into(), peer, listener: state.clone(), permit })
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
                    tracing::error!(listener = %self.state.config.name, %error, "not listening for now");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }
}

async fn connection(listener: &Watched) -> std::io::Result<(TcpStream, SocketAddr)> {
    // A backlog that never empties must not hold up the other tasks of this thread.
    tokio::task::coop::consume_budget().await;
    listener.async_io(Interest::READABLE, |socket| socket.accept()).await
}
