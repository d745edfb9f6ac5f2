//! The accept loop of a listener.

use std::sync::Arc;
use std::time::Duration;

use mio::net::TcpListener;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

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
    listener: AsyncFd<TcpListener>,
) {
    let mut next = 0;
    loop {
        gate.wait_for_rate(&shared.metrics).await;
        let (stream, peer) = match listener.async_io(Interest::READABLE, TcpListener::accept).await
        {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(listener = %state.config.name, %error, "accept failed");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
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
