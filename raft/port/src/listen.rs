//! The listening side: accepts connections, authenticates them and passes them to their handler.

use std::{
    collections::{HashMap, VecDeque},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    task::{AbortHandle, JoinSet},
};
use tokio_rustls::LazyConfigAcceptor;

use crate::connection::{CloseReason, FrameIo, Io};
use crate::context::{PortContext, Security};
use crate::counters::{Counters, count};
use crate::credentials::Credentials;
use crate::dial::{is_loopback, peer_id};
use crate::enrol::{self, NotEnrolled};
use crate::error::ListenError;
use crate::frame::HANDSHAKE_FRAME_BYTES_MAX;
use crate::handler::Acceptor;
use crate::handshake::{self, HandshakeError};
use crate::hello::{Hello, Purpose, Refusal};
use crate::identity::NodeId;
use crate::incarnations::Runs;
use crate::listener::{Arrival, Listener};
use crate::peer_info::PeerId;
use crate::refused::Meaning;
use crate::task::AbortOnDrop;
use crate::trunk::WIRE_KINDS;
use crate::{serve, tls, tunnel, wire};

/// The first byte of every TLS connection (a handshake record).
const TLS_FIRST_BYTE: u8 = 0x16;
/// Pause after a failed accept. Retrying at once does not help if file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const WARN_EVERY: Duration = Duration::from_secs(1);
const SPEAKS_TLS: &str = "this cluster port speaks TLS and the other side plain text; start both with --dev on loopback or both without";

/// The listening cluster port. Dropping it closes the listener and all its connections.
#[derive(Debug)]
pub struct Port {
    address: SocketAddr,
    accepting: AbortOnDrop<()>,
}

impl Port {
    /// Listens on `address` and serves the purposes for which `acceptor` has handlers.
    ///
    /// # Errors
    /// [`ListenError`].
    pub async fn listen(
        address: SocketAddr,
        context: PortContext,
        acceptor: Acceptor,
    ) -> Result<Self, ListenError> {
        if context.is_dev() && !is_loopback(address.ip()) {
            return Err(ListenError::DevNotLoopback { address });
        }
        let bound = Listener::bind(address).await;
        let (listener, address) = bound.map_err(|source| ListenError::Bind { address, source })?;
        tracing::info!(%address, dev = context.is_dev(), "cluster port is listening");
        let established = context.tuning().established_max as usize;
        let shared = Arc::new(Shared {
            counters: Arc::clone(context.counters()),
            context,
            acceptor,
            pending: Mutex::default(),
            latest: Mutex::default(),
            established: Arc::new(Semaphore::new(established)),
            last_warning: Mutex::default(),
        });
        let accepting = AbortOnDrop(tokio::spawn(accept_all(listener, shared)));
        Ok(Self { address, accepting })
    }

    /// The bound address, with the actual port if port 0 was requested.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Closes the listener and all connections; returns when they are closed.
    pub async fn shutdown(mut self) {
        self.accepting.0.abort();
        // Ignore the result: the task is expected to end as cancelled.
        drop((&mut self.accepting.0).await);
    }
}

struct Shared {
    context: PortContext,
    acceptor: Acceptor,
    counters: Arc<Counters>,
    /// Handshakes in progress, oldest first.
    pending: Mutex<VecDeque<(u64, AbortHandle)>>,
    latest: Mutex<Latest>,
    established: Arc<Semaphore>,
    last_warning: Mutex<Option<Instant>>,
}

/// The current incarnation of each connected node, and the newest connection per node and purpose.
#[derive(Default)]
struct Latest {
    runs: Runs,
    streams: HashMap<(NodeId, Purpose), (u64, oneshot::Sender<()>)>,
}

async fn accept_all(mut listener: Listener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    let mut next_id: u64 = 0;
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((arrival, address)) => {
                    next_id += 1;
                    // Lock the list of pending handshakes before spawning, so that the connection's
                    // task cannot finish before it has been added to the list.
                    let mut pending = shared.pending.lock();
                    let one = connection(Arc::clone(&shared), next_id, arrival, address);
                    pending.push_back((next_id, connections.spawn(one)));
                    evict(&mut pending, &shared);
                }
                Err(error) => {
                    tracing::warn!(%error, "accepting a cluster connection failed");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(ended) = connections.join_next() => {
                if ended.is_err_and(|error| error.is_panic()) {
                    count(&shared.counters.handler_panics);
                    tracing::error!("a cluster connection's task panicked");
                }
            }
        }
    }
}

/// Aborts the oldest pending handshakes above the limit. A legitimate handshake takes milliseconds,
/// so a connection flood cannot lock members out.
fn evict(pending: &mut VecDeque<(u64, AbortHandle)>, shared: &Shared) {
    while pending.len() > shared.context.tuning().pending_max.max(1) as usize {
        if let Some((_, oldest)) = pending.pop_front() {
            oldest.abort();
            count(&shared.counters.pending_evicted);
        }
    }
}

async fn connection(shared: Arc<Shared>, id: u64, arrival: Arrival, address: SocketAddr) {
    let limit = shared.context.tuning().handshake_timeout;
    let admitted = tokio::time::timeout(limit, admit(&shared, arrival, address)).await;
    shared.pending.lock().retain(|&(pending, _)| pending != id);
    match admitted {
        Ok(Ok(Some(member))) => shared.serve(id, member).await,
        Ok(Ok(None)) => {}
        Ok(Err(error)) => shared.record_refusal(address, &error),
        Err(_) => {
            count(&shared.counters.handshake_timeouts);
            tracing::debug!(%address, "a cluster connection did not complete its handshake in time");
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum AdmitError {
    #[error("TLS failed: {0}")]
    Tls(#[source] std::io::Error),
    #[error(
        "a peer dialled this node as a member of its cluster but does not trust the CA of this node: {0}. If this node has lost its disk and created a new cluster, remove it from the old cluster, empty its data folder and start it with --join"
    )]
    Distrusted(#[source] std::io::Error),
    #[error("neither a member nor an enrolling node (ALPN)")]
    Alpn,
    #[error("plain bytes on a TLS port, or TLS on a --dev port")]
    Transport,
    #[error("--dev serves loopback only")]
    DevNotLoopback,
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("not enrolled: {0}")]
    NotEnrolled(#[from] NotEnrolled),
    #[error("the connection broke: {0}")]
    Io(#[from] std::io::Error),
}

struct Member {
    io: FrameIo,
    peer: PeerId,
    permit: OwnedSemaphorePermit,
}

/// Runs TLS and the handshake on an accepted connection. Returns `None` if it came from a new node
/// that only asked for a certificate (enrolment), which has been answered.
async fn admit(
    shared: &Shared,
    arrival: Arrival,
    address: SocketAddr,
) -> Result<Option<Member>, AdmitError> {
    let io = match arrival {
        Arrival::Tcp(tcp) => secure(shared, tcp, address).await?,
        Arrival::Simulated(io) => Some(io),
    };
    let Some(io) = io else { return Ok(None) };
    let mut io = FrameIo::new(io, HANDSHAKE_FRAME_BYTES_MAX);
    let mut permit = None;
    let extra = |hello: &Hello| {
        shared.check(hello)?;
        permit = Some(shared.establish()?);
        Ok(())
    };
    let hello = handshake::answer(&mut io, &shared.context, extra).await?;
    let limit = shared.context.tuning().established_max;
    let too_many = || HandshakeError::from(Refusal::TooManyConnections { limit });
    let permit = permit.ok_or_else(too_many)?;
    Ok(Some(Member { io, peer: peer_id(hello), permit }))
}

/// Checks that a socket is protected as this port requires, and returns a member's stream.
async fn secure(
    shared: &Shared,
    tcp: TcpStream,
    address: SocketAddr,
) -> Result<Option<Box<dyn Io>>, AdmitError> {
    tcp.set_nodelay(true)?;
    let local = tcp.local_addr()?;
    let mut first = [0];
    if tcp.peek(&mut first).await? == 0 {
        return Err(HandshakeError::from(CloseReason::Eof).into());
    }
    let speaks_tls = first == [TLS_FIRST_BYTE];
    match shared.context.security() {
        Security::Dev if speaks_tls => Err(AdmitError::Transport),
        Security::Dev if !is_loopback(address.ip()) || !is_loopback(local.ip()) => {
            Err(AdmitError::DevNotLoopback)
        }
        Security::Dev => Ok(Some(Box::new(tcp))),
        Security::Tls(_) if !speaks_tls => {
            let mut io = FrameIo::new(Box::new(tcp), HANDSHAKE_FRAME_BYTES_MAX);
            handshake::refuse(&mut io, SPEAKS_TLS, Meaning::Final).await;
            Err(AdmitError::Transport)
        }
        Security::Tls(credentials) => accept_tls(shared, tcp, &credentials).await,
    }
}

/// Accepts TLS and returns a member's stream. A new node that asks for a certificate (enrolment) is
/// answered here instead, and the result is `None`.
async fn accept_tls(
    shared: &Shared,
    tcp: TcpStream,
    credentials: &Credentials,
) -> Result<Option<Box<dyn Io>>, AdmitError> {
    let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), tcp);
    let start = start.await.map_err(AdmitError::Tls)?;
    let offers = |alpn: &[u8]| {
        start.client_hello().alpn().is_some_and(|mut offered| offered.any(|offer| offer == alpn))
    };
    let member = offers(tls::ALPN_MEMBER);
    // A port that admits nobody issues no certificates: it may not know the revoked tokens.
    let enrols = offers(tls::ALPN_ENROL) && shared.acceptor.serves(Purpose::Join);
    let settings = credentials.tls();
    if member {
        let stream = start.into_stream(Arc::clone(&settings.member)).await;
        return Ok(Some(Box::new(stream.map_err(classify_tls_error)?)));
    }
    let (true, Some(config), Some(ca)) = (enrols, &settings.enrol, credentials.ca()) else {
        return Err(AdmitError::Alpn);
    };
    let stream = start.into_stream(Arc::clone(config)).await.map_err(AdmitError::Tls)?;
    let session = enrol::session_key(stream.get_ref().1).map_err(NotEnrolled::from)?;
    let mut io = FrameIo::new(Box::new(stream), HANDSHAKE_FRAME_BYTES_MAX);
    let node = enrol::serve(&mut io, &session, ca, shared.context.membership()).await?;
    count(&shared.counters.enrolled);
    tracing::info!(node, "a new node got its certificate");
    Ok(None)
}

/// Classifies a TLS failure. A TLS alert from the peer suggests that it trusts another cluster CA.
/// The node only logs that, because the claim of an unauthenticated peer cannot be trusted.
fn classify_tls_error(error: std::io::Error) -> AdmitError {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    match inner {
        Some(rustls::Error::AlertReceived(_)) => AdmitError::Distrusted(error),
        _ => AdmitError::Tls(error),
    }
}

impl Shared {
    /// The handshake checks that only the listening side can make: whether this port has a handler
    /// for the connection's purpose, and whether another process is already connected with the
    /// dialling node's identity.
    fn check(&self, hello: &Hello) -> Result<(), Refusal> {
        if !self.acceptor.serves(hello.purpose) {
            return Err(Refusal::NotServed { purpose: hello.purpose });
        }
        self.latest.lock().runs.check(hello)
    }

    fn establish(&self) -> Result<OwnedSemaphorePermit, Refusal> {
        let limit = self.context.tuning().established_max;
        let permit = Arc::clone(&self.established).try_acquire_owned();
        permit.map_err(|_| Refusal::TooManyConnections { limit })
    }

    /// Registers a connection and closes any earlier one with the same node and purpose. The result
    /// fires when this connection is superseded in turn.
    fn supersede(&self, id: u64, peer: &PeerId) -> oneshot::Receiver<()> {
        let (tx, rx) = oneshot::channel();
        let mut latest = self.latest.lock();
        latest.runs.connected(peer);
        if let Some((_, earlier)) = latest.streams.insert(stream_key(id, peer), (id, tx)) {
            let _gone_already = earlier.send(());
        }
        rx
    }

    async fn serve(&self, id: u64, member: Member) {
        let Member { io, peer, permit } = member;
        let superseded = self.supersede(id, &peer);
        let _slot = StreamSlot { shared: self, id, peer: peer.clone() };
        let (node, purpose) = (peer.node_id.0, peer.purpose);
        tracing::debug!(node, name = %peer.node_name, ?purpose, "peer connection accepted");
        count(&self.counters.connected);
        let reason = tokio::select! {
            reason = self.run(io, &peer) => reason,
            _ = superseded => CloseReason::Local("a newer connection of this peer took over"),
        };
        drop(permit);
        tracing::debug!(node, ?purpose, %reason, "peer connection ended");
    }

    async fn run(&self, io: FrameIo, peer: &PeerId) -> CloseReason {
        let (tuning, from) = (self.context.tuning(), peer.clone());
        let wires = self.acceptor.wire_handler();
        let runtime = wires.as_ref().and_then(|it| it.runtime()).unwrap_or_else(Handle::current);
        if let Purpose::Tunnel(to) = peer.purpose {
            let serving =
                tunnel::serve(io.moved_to(&runtime), self.context.clone(), from.node_id, to);
            return AbortOnDrop(runtime.spawn(serving)).or_stopped().await;
        }
        if let Purpose::Wire(channel) = peer.purpose
            && let Some(handler) = wires.filter(|it| it.is_ready())
        {
            let reader = handler.reader(peer, channel).unwrap_or_else(|| runtime.clone());
            let limits = (tuning.clone(), Arc::clone(&self.counters));
            let open = move |channel, inbound| handler.open(from.clone(), channel, inbound);
            let serving = wire::serve(io, peer.clone(), reader, limits, open);
            return AbortOnDrop(runtime.spawn(serving)).or_stopped().await;
        }
        match self.acceptor.requests(peer.purpose) {
            Some(handler) => serve::serve_requests(io, from, handler, tuning, &self.counters).await,
            None => CloseReason::Local("no handler for this connection purpose"),
        }
    }

    fn record_refusal(&self, address: SocketAddr, error: &AdmitError) {
        match error {
            AdmitError::Tls(_) | AdmitError::Distrusted(_) | AdmitError::Alpn => {
                count(&self.counters.tls_failed)
            }
            AdmitError::Transport | AdmitError::DevNotLoopback => {
                count(&self.counters.wrong_transport);
            }
            AdmitError::NotEnrolled(_) => count(&self.counters.enrol_refused),
            AdmitError::Handshake(
                HandshakeError::Refused(_) | HandshakeError::RefusedByPeer(_),
            ) => count(&self.counters.refused),
            AdmitError::Handshake(HandshakeError::Closed(CloseReason::Frame(_))) => {
                count(&self.counters.bad_frames);
            }
            AdmitError::Handshake(_) | AdmitError::Io(_) => {}
        }
        // These last as long as an upgrade. The dialling side reports them, once.
        let is_of_upgrade = matches!(
            error,
            AdmitError::Handshake(HandshakeError::Refused(
                Refusal::ProtocolVersion { .. } | Refusal::NotServed { .. }
            ))
        );
        if !is_of_upgrade && self.may_warn() {
            tracing::warn!(%address, %error, "cluster connection refused");
        } else {
            tracing::debug!(%address, %error, "cluster connection refused");
        }
    }

    /// Allows one warning per second, so that unauthenticated clients cannot flood the log. The
    /// counters still record every refusal.
    fn may_warn(&self) -> bool {
        let mut last = self.last_warning.lock();
        let may = last.is_none_or(|last| last.elapsed() >= WARN_EVERY);
        if may {
            *last = Some(Instant::now());
        }
        may
    }
}

/// The key under which a newer connection replaces an older one. Join connections, which may have
/// no node ID, and tunnels never replace each other, so each gets a unique key.
fn stream_key(id: u64, peer: &PeerId) -> (NodeId, Purpose) {
    match peer.purpose {
        Purpose::Join | Purpose::Tunnel(_) => (NodeId(u64::MAX - id), peer.purpose),
        Purpose::Wire(channel) => (peer.node_id, Purpose::Wire(channel % WIRE_KINDS)),
        purpose => (peer.node_id, purpose),
    }
}

/// Unregisters a connection when dropped, unless a newer connection has replaced it.
struct StreamSlot<'a> {
    shared: &'a Shared,
    id: u64,
    peer: PeerId,
}

impl Drop for StreamSlot<'_> {
    fn drop(&mut self) {
        let key = stream_key(self.id, &self.peer);
        let mut latest = self.shared.latest.lock();
        latest.runs.ended(&self.peer);
        if latest.streams.get(&key).is_some_and(|(id, _)| *id == self.id) {
            latest.streams.remove(&key);
        }
    }
}
