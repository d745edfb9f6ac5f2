//! The accept loop of a listener.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::net::{TcpListener, TcpStream};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::storm::{GATHER, Storm};
use crate::net::listener::{Accepted, Gate, ListenerState};
use crate::worker::mail::Mail;
use crate::worker::shared::Shared;

/// Pause after accept failed, which mostly means that descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Accepts until the runtime stops. Connections go round the workers.
///
/// Not tokio's listener, which would register each socket with this thread before its worker gets it.
pub(crate) async fn accept(
    shared: Arc<Shared>,
    gate: Arc<Gate>,
    state: Arc<ListenerState>,
    socket: TcpListener,
) {
    let (mut next, mut storm) = (0, Storm::new(Instant::now()));
    let mut listener = watch(socket, &state).await;
    loop {
        gate.wait_for_rate(&shared.metrics).await;
        let accepted = loop {
            if let Some(accepted) = next_connection(&listener, &mut storm).await {
                break accepted;
            }
            // While the runtime watches the socket, each connection wakes this thread.
            let socket = listener.into_inner();
            tokio::time::sleep(GATHER).await;
            listener = watch(socket, &state).await;
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(listener = %state.config.name, %error, "accept failed");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        storm.accepted();
        shared.metrics.accepted.inc();
        // With a service, a connection is pending only until its CONNECT is read, so room comes soon.
        if shared.ports.authenticate.uses_services() {
            gate.wait_for_room(&shared.config.connections, &shared.metrics).await;
        }
        if shared.is_stopping() {
            continue;
        }
        let limits = &shared.config.connections;
        let Some(permit) = gate.admit(limits, &state, &shared.metrics, peer.ip()) else { continue };
        let accepted = Accepted { stream: stream.into(), peer, listener: state.clone(), permit };
        shared.workers[next].send(Mail::Spawn(Box::new(|cell| super::spawn(cell, accepted))));
        next = (next + 1) % shared.workers.len();
    }
}

/// Has the runtime watch the socket, and waits for a connection.
async fn watch(mut socket: TcpListener, state: &ListenerState) -> AsyncFd<TcpListener> {
    loop {
        #[expect(deprecated, reason = "the listener owns its descriptor; the successor is unsafe")]
        match AsyncFd::try_with_interest(socket, Interest::READABLE) {
            Ok(listener) => {
                // Accepting meets any error again.
                drop(listener.readable().await);
                return listener;
            }
            Err(refused) => {
                let error;
                (socket, error) = refused.into_parts();
                tracing::error!(listener = %state.config.name, %error, "not listening for now");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// `None`: the backlog is empty, and the next connections are to gather in it.
async fn next_connection(
    listener: &AsyncFd<TcpListener>,
    storm: &mut Storm,
) -> Option<io::Result<(TcpStream, SocketAddr)>> {
    // A backlog that never empties must not hold up the other tasks of this thread.
    tokio::task::coop::consume_budget().await;
    match listener.try_io(Interest::READABLE, TcpListener::accept) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
        accepted => return Some(accepted),
    }
    if storm.gathers(Instant::now()) {
        return None;
    }
    Some(listener.async_io(Interest::READABLE, TcpListener::accept).await)
}
