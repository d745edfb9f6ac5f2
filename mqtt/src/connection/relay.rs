//! A client whose session another node has: this node lets it in, and relays its bytes there. The
//! session stays where it is (decision 11).
//!
//! The other node first says whether it takes the connection. It does not when its session is on its way
//! elsewhere or the node is about to stop; then a session without copies comes here (`handover`), and
//! the client of one with copies waits for the next server of its home.

mod boundary;
mod reporter;

use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use ntex_bytes::BufMut as _;
use ntex_io::{Io, IoStatusUpdate, Sealed};
use spanmq_session::reason::{PACKET_TOO_LARGE, SERVER_UNAVAILABLE};
use spanmq_state::NodeId;
use tokio::io::ReadBuf;
use tokio::sync::oneshot;
use tokio::time::timeout;

use self::boundary::Boundary;
use self::reporter::Reporter;
use super::left::abandoned;
use crate::codec::{Connect, Disconnect, Encoder};
use crate::net::greeting::Greeting;
use crate::net::listener::Permit;
use crate::net::socket;
use crate::net::transport::Opened;
use crate::ports::{Client, Pipe};
use crate::worker::shared::Shared;
use crate::worker::{Close, WorkerCell};

/// What the other node says first when it takes the connection.
const TAKEN: u8 = 1;
/// How long it may take for that; a node that is slower gives its session up.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// How long a client waits for the next server of a replicated home.
const FAILOVER_LIMIT: Duration = Duration::from_secs(9);
/// Pause before such a home is asked again.
const OFFER_PAUSE: Duration = Duration::from_millis(20);
/// Bytes passed on at once.
const PORTION: usize = 16 * 1024;

/// The way to the home that has the session, if that is another one and takes the connection.
///
/// # Errors
/// The code for CONNACK: the home is replicated, and nobody serves it.
pub(crate) async fn elsewhere(
    shared: &Shared,
    opened: &Opened,
    client: &Arc<Client>,
    connect: &Connect,
) -> Result<Option<Box<dyn Pipe>>, u8> {
    let peers = &shared.ports.peers;
    let home = (!connect.clean_start).then(|| peers.node_of(&client.client_id)).flatten();
    for home in home.into_iter().chain(shared.gateway_to) {
        let greeting = Greeting::new(client, connect, &opened.listener.config)
            .encode()
            .ok_or(PACKET_TOO_LARGE)?;
        let is_replicated = peers.is_replicated(home) || shared.gateway_to == Some(home);
        let asking = async {
            loop {
                match offer(shared, home, greeting.clone()).await {
                    None if is_replicated => tokio::time::sleep(OFFER_PAUSE).await,
                    answer => return answer,
                }
            }
        };
        let limit = if is_replicated { FAILOVER_LIMIT } else { ANSWER_LIMIT };
        let taken = tokio::select! {
            biased;
            () = abandoned(&opened.io) => return Err(SERVER_UNAVAILABLE),
            taken = timeout(limit, asking) => taken,
        };
        match taken {
            Ok(Some(pipe)) => return Ok(Some(pipe)),
            _ if is_replicated => return Err(SERVER_UNAVAILABLE),
            _ => {}
        }
        tracing::debug!(client_id = %client.client_id, home, "its node does not take the connection");
    }
    Ok(None)
}

async fn offer(shared: &Shared, home: NodeId, greeting: Bytes) -> Option<Box<dyn Pipe>> {
    let mut pipe = shared.ports.peers.relay(home, greeting).await?;
    let mut answer = [0];
    let mut into = ReadBuf::new(&mut answer);
    poll_fn(|cx| pipe.poll_read(cx, &mut into)).await;
    (into.filled() == [TAKEN]).then_some(pipe)
}

/// A connection on its way through this node.
pub(crate) struct Relay {
    io: Io<Sealed>,
    pipe: Box<dyn Pipe>,
    permit: Option<Permit>,
    encoder: Encoder,
    behind: Boundary,
    reporter: Reporter,
}

impl Relay {
    pub(crate) fn new(
        opened: Opened,
        pipe: Box<dyn Pipe>,
        encoder: Encoder,
        keep_alive_s: u16,
    ) -> Self {
        let Opened { io, socket, permit, .. } = opened;
        let reporter = Reporter::new(socket, keep_alive_s);
        Self { io, pipe, permit, encoder, behind: Boundary::default(), reporter }
    }

    /// Passes bytes on until one side closes, or this node sends its clients away.
    pub(crate) async fn run(mut self, worker: &WorkerCell, shared: &Shared) -> Io<Sealed> {
        self.permit.iter_mut().for_each(Permit::authenticated);
        shared.metrics.clients_carried.add(1);
        let mut leave = worker.borrow_mut().add_relayed();
        if let Some(close) = shared.forced_close(false) {
            // Whoever sends the others away may have looked before this one, the last, was there.
            worker.borrow_mut().close_relayed(1, close);
        }
        let close = poll_fn(|cx| self.poll(cx, &mut leave)).await;
        if let Some(Close { code: Some(code), text, .. }) = close {
            let reference = shared.drain.reference_for(code);
            let reason = Some(text).filter(|text| !text.is_empty());
            let disconnect = Disconnect { code, reason, reference: reference.as_deref() };
            let mut packet = Vec::new();
            self.encoder.disconnect(disconnect, &mut packet);
            drop(self.io.encode_slice(&packet));
        }
        shared.metrics.clients_carried.add(-1);
        self.io
    }

    /// Ready with what the client is told, if this node ends the connection.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        leave: &mut oneshot::Receiver<Close>,
    ) -> Poll<Option<Close>> {
        if self.poll_from_client(cx).is_ready() || self.poll_to_client(cx).is_ready() {
            return Poll::Ready(None);
        }
        if self.reporter.poll(cx, self.io.is_wr_backpressure()) {
            self.pipe.report_progress();
        }
        // Between two packets behind CONNACK, so that the client can read why.
        if self.behind.is_whole()
            && let Poll::Ready(Ok(close)) = std::pin::Pin::new(leave).poll(cx)
        {
            return Poll::Ready(Some(close));
        }
        Poll::Pending
    }

    /// Ready when the connection is over.
    fn poll_from_client(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match self.pipe.poll_room(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Poll::Pending,
                // What comes meanwhile waits in the socket.
                Poll::Pending => {
                    return match self.io.poll_read_pause(cx) {
                        Poll::Ready(IoStatusUpdate::PeerGone(_)) => Poll::Ready(()),
                        _ => Poll::Pending,
                    };
                }
            }
            let pipe = &mut self.pipe;
            let written = self.io.with_read_buf(|came| {
                let written = pipe.try_write(came).unwrap_or_default();
                came.advance_to(written);
                written
            });
            if written > 0 {
                self.reporter.has_passed_input = true;
                continue;
            }
            match self.io.poll_read_ready(cx) {
                Poll::Ready(Ok(Some(()))) => {}
                Poll::Ready(_) => return Poll::Ready(()),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Ready when the other node has ended the connection, and all it said is on its way to the client.
    fn poll_to_client(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut room = [MaybeUninit::uninit(); PORTION];
        loop {
            if self.io.is_wr_backpressure() {
                match self.io.poll_flush(cx, false) {
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(Ok(())) => {}
                    Poll::Ready(Err(_)) => return Poll::Ready(()),
                }
            }
            let mut into = ReadBuf::uninit(&mut room);
            if self.pipe.poll_read(cx, &mut into).is_pending() {
                return Poll::Pending;
            }
            let came = into.filled();
            if came.is_empty() || self.io.with_write_buf(|out| out.put_slice(came)).is_err() {
                return Poll::Ready(());
            }
            self.behind.pass(came);
        }
    }
}

/// A connection that another node relays here.
pub(crate) struct RelayedConnection {
    /// Name of the other node.
    pub(crate) via: Arc<str>,
    pub(crate) greeting: Greeting,
    pub(crate) pipe: Box<dyn Pipe>,
}

impl RelayedConnection {
    /// Takes it, if the session is still on this worker: then the client is served as if it had connected
    /// here. Otherwise its node hears that the pipe has ended.
    pub(crate) fn open(
        self,
        worker: &WorkerCell,
        shared: &Shared,
    ) -> Option<(Opened, Box<Connect>, Arc<Client>)> {
        let Self { via, greeting, mut pipe } = self;
        let is_here = takes_all(shared) || worker.borrow().keeps(&greeting.client.client_id);
        if !is_here || shared.forced_close(true).is_some() || pipe.try_write(&[TAKEN]).ok()? == 0 {
            return None;
        }
        let listener = shared.remote_listeners.find(&greeting, &shared.limits);
        let config = listener.io_config.clone();
        let (io, socket) = socket::open_relayed(pipe, config, shared.metrics.clone());
        let peer = greeting.client.peer?;
        let opened = Opened {
            io: io.seal(),
            socket,
            plain: None,
            listener,
            permit: None,
            peer,
            subject: None,
            via: Some(via),
        };
        Some((opened, Box::new(greeting.connect), Arc::new(greeting.client)))
    }
}

/// A replicated home also takes clients that it has no session for: those of its own node while that is a
/// gateway, and those whose CONNECT its last server did not finish.
fn takes_all(shared: &Shared) -> bool {
    shared.ports.peers.is_replicated(shared.ports.identity.node)
}
