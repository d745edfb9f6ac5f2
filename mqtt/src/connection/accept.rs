//! The accept loop of a listener.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;

use crate::net::listener::{Accepted, Gate, ListenerState};
use crate::worker::mail::Mail;
use crate::worker::shared::Shared;

/// Pause after accept failed, which mostly means that descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Silence after which TCP itself asks whether the peer is still there (L5): for clients without
/// keep-alive.
const TCP_KEEP_ALIVE: Duration = Duration::from_secs(60);

/// Accepts until the runtime stops. Connections go round the workers.
pub(crate) async fn accept(
    shared: Arc<Shared>,
    gate: Arc<Gate>,
    state: Arc<ListenerState>,
    listener: TcpListener,
) {
    let mut next = 0;
    loop {
        gate.wait_for_rate(&shared.metrics).await;
        let (stream, peer) = match listener.accept().await {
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
        dispatch(&shared, &gate, &state, stream, peer, next);
        next = (next + 1) % shared.workers.len();
    }
}

fn dispatch(
    shared: &Arc<Shared>,
    gate: &Arc<Gate>,
    state: &Arc<ListenerState>,
    stream: tokio::net::TcpStream,
    peer: SocketAddr,
    worker: usize,
) {
    let limits = &shared.config.connections;
    let Some(permit) = gate.admit(limits, state, &shared.metrics, peer.ip()) else { return };
    let keep_alive = socket2::TcpKeepalive::new().with_time(TCP_KEEP_ALIVE);
    if let Err(error) = socket2::SockRef::from(&stream).set_tcp_keepalive(&keep_alive) {
        tracing::debug!(%error, "TCP keep-alive is not available");
    }
    match stream.into_std() {
        Ok(stream) => {
            let accepted = Accepted { stream, peer, listener: state.clone(), permit };
            shared.workers[worker].send(Mail::Spawn(Box::new(|cell| super::spawn(cell, accepted))));
        }
        Err(error) => tracing::debug!(%error, "a socket was lost before it was served"),
    }
}
