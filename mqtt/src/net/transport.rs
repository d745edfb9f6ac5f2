//! From an accepted socket to a byte stream: TCP, TLS, WebSocket.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use ntex_io::{Filter, Io, Layer, Sealed};
use rustls::ServerConnection;
use spanmq_clock::Instant;
use spanmq_tls::TlsFilter;
use spanmq_trace::Cause;
use tokio::time::timeout;

use super::listener::{Accepted, ListenerState, Permit};
use super::plain::PlainSocket;
use super::socket::SocketState;
use super::subject::{Subject, subject};
use super::tls;
use super::waiting::Timeline;
use super::{proxy, socket, ws};
use crate::config::{TlsConfig, Transport};
use crate::metrics::Metrics;
use crate::ports::Pipe;

/// A byte stream that is ready for MQTT.
pub(crate) struct Opened {
    pub(crate) io: Io<Sealed>,
    pub(crate) socket: Rc<SocketState>,
    /// Direct access to the socket, if there is no TLS or WebSocket layer.
    pub(crate) plain: Option<PlainSocket>,
    pub(crate) listener: Arc<ListenerState>,
    /// This connection's reservation under the connection limits. `None` for a relayed connection,
    /// which counts against the limits of the relaying node.
    pub(crate) permit: Option<Permit>,
    pub(crate) peer: SocketAddr,
    pub(crate) subject: Option<Subject>,
    /// The name of the relaying node, if the connection is relayed.
    pub(crate) via: Option<Arc<str>>,
    pub(crate) timeline: Timeline,
}

impl Opened {
    /// A connection without a socket on this node, which needs no handshake and no permit.
    pub(crate) fn over(
        pipe: Box<dyn Pipe>,
        listener: Arc<ListenerState>,
        peer: SocketAddr,
        metrics: Arc<Metrics>,
    ) -> Self {
        let (io, socket) = socket::open_relayed(pipe, listener.io_config.clone(), metrics);
        let (plain, permit, subject, via) = Default::default();
        let timeline = Timeline::new(Instant::now());
        Self { io: io.seal(), socket, plain, listener, permit, peer, subject, via, timeline }
    }
}

/// How far a new connection has come.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stage {
    /// The client's address, or that of its proxy until the PROXY header is read.
    pub(crate) peer: SocketAddr,
    /// What a failure or timeout means now.
    pub(crate) failure: Cause,
}

/// Runs the handshakes of the listener's transport, and keeps `stage` up to date.
///
/// # Errors
/// TLS or HTTP errors; they end the connection and are logged by the caller.
pub(crate) async fn open(accepted: Accepted, stage: &Cell<Stage>) -> io::Result<Opened> {
    let Accepted { stream, mut peer, listener, mut permit } = accepted;
    let timeline = Timeline::new(Instant::now());
    let (lingering, metrics) = permit.lingering();
    let (io, socket) =
        socket::open(stream, listener.io_config.clone(), lingering, metrics.clone())?;
    let plain =
        matches!(listener.config.transport, Transport::Tcp).then(|| PlainSocket(socket.clone()));
    if let Some(limit) = listener.config.proxy_timeout {
        stage.set(Stage { peer, failure: Cause::ProxyFailed });
        peer = proxy::client_address(&io, limit).await?.unwrap_or(peer);
        stage.set(Stage { peer, failure: Cause::TooManyFromAddress });
        permit.comes_from(peer.ip())?;
    }
    let upgrade = Stage { peer, failure: Cause::WebSocketFailed };
    let has_tls = listener.config.transport.tls().is_some();
    stage.set(if has_tls { Stage { peer, failure: Cause::TlsFailed } } else { upgrade });
    let (io, subject) = match &listener.config.transport {
        Transport::Tcp => (io.seal(), None),
        Transport::Ws(config) => (ws::accept(io, config).await?.seal(), None),
        Transport::Tls(tls) => {
            let io = tls_handshake((io, &socket), &listener, tls, metrics).await?;
            let subject = subject(&io, listener.config.subject_format);
            (io.seal(), subject)
        }
        Transport::Wss(tls, config) => {
            let io = tls_handshake((io, &socket), &listener, tls, metrics).await?;
            let subject = subject(&io, listener.config.subject_format);
            stage.set(upgrade);
            (ws::accept(io, config).await?.seal(), subject)
        }
    };
    let permit = Some(permit);
    Ok(Opened { io, socket, plain, listener, permit, peer, subject, via: None, timeline })
}

async fn tls_handshake<F: Filter>(
    (io, socket): (Io<F>, &Rc<SocketState>),
    listener: &ListenerState,
    tls: &TlsConfig,
    metrics: Arc<Metrics>,
) -> io::Result<Io<Layer<TlsFilter<ServerConnection>, F>>> {
    let Some(config) = &listener.tls else {
        return Err(io::Error::other("the listener has no TLS configuration"));
    };
    let handshake = spanmq_tls::accept(io, config.config());
    let late = |_| {
        let limit = tls.handshake_timeout;
        let text = format!("the TLS handshake timed out after {limit:?} (handshake_timeout)");
        io::Error::new(io::ErrorKind::TimedOut, text)
    };
    let io = timeout(tls.handshake_timeout, handshake).await.map_err(late)?;
    let io = io.inspect_err(|error| metrics.refused_revoked.add(tls::is_revoked(error).into()))?;
    if let Some(revocation) = &config.revocation
        && let presented @ [_, ..] = &io.filter().peer_certificates()[..]
    {
        revocation.admit(config.chain(presented), (io.get_ref(), socket.clone()), metrics).await?;
    }
    Ok(io)
}
