//! The task of one connection: open the transport, read CONNECT, get the session, read packets.

mod abandoned;
pub(crate) mod accept;
mod accept_queue;
pub(crate) mod connect;
mod fetch;
mod former_events;
mod late;
mod login;
mod low_memory;
mod placement;
mod refusal;
pub(crate) mod relay;
mod storm;
mod terms;
mod trace;
mod will;

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ntex_io::{Io, IoStatusUpdate, Sealed};
use spanmq_reason_code::ReasonCode;
use spanmq_trace::Cause;
use tokio::time::timeout;

use self::connect::{Destination, Known};
use self::refusal::Refusal;
use self::relay::{Relay, RelayedConnection};
use self::terms::granted_keep_alive;
use crate::codec::{self, BadPacket, ConnAck, Connect, Encoder, Packet, Version, kind};
use crate::net::bypass::{Handled, PacketReader};
use crate::net::listener::{Accepted, ListenerState, Permit};
use crate::net::plain::{PlainSocket, Reading};
use crate::net::trace::failed;
use crate::net::transport::{self, Opened, Stage};
use crate::net::{tls, wrong_protocol};
use crate::ports::Client;
use crate::worker::external_authorization::look_up;
use crate::worker::handlers::sending;
use crate::worker::home::Home;
use crate::worker::mail::SlotKey;
use crate::worker::shared::Shared;
use crate::worker::throttle::pause;
use crate::worker::{Close, CloseReason, Step, WorkerCell, pings};

/// How long the remaining output may take to flush after the connection has ended.
const LINGER: Duration = Duration::from_secs(2);

/// A client whose CONNECT was accepted.
enum Served {
    /// The connection is attached to its session on this worker.
    Here {
        /// Counts the connection as open in its home.
        open: Arc<()>,
        io: Io<Sealed>,
        plain: Option<PlainSocket>,
        key: SlotKey,
        number: u64,
    },
    /// The session is on another node, to which the connection is relayed.
    Elsewhere(Box<Relay>),
}

/// Serves one accepted socket on this thread.
pub(crate) fn spawn(worker: WorkerCell, accepted: Accepted) {
    let (listener, peer) = (accepted.listener.clone(), accepted.peer);
    spawn_opening(worker, listener, peer, async move |it| transport::open(accepted, it).await);
}

/// Serves the connection from `peer` that `open` yields.
pub(crate) fn spawn_opening(
    worker: WorkerCell,
    listener: Arc<ListenerState>,
    peer: SocketAddr,
    open: impl AsyncFnOnce(&Cell<Stage>) -> io::Result<Opened> + 'static,
) {
    let shared = worker.borrow().cx.shared.clone();
    // Box the handshake separately from the task, which lives as long as the connection. Most
    // connections are idle, and handling CONNECT needs many times the memory of waiting for input.
    let beginning = Box::pin(begin(worker.clone(), shared.clone(), (listener, peer), open));
    tokio::task::spawn_local(async move {
        let _open = shared.open.clone();
        let served = beginning.await;
        serve(&worker, &shared, served).await;
    });
}

/// Serves a connection that another node relays here.
pub(crate) fn spawn_relayed(worker: WorkerCell, home: Arc<Home>, arriving: RelayedConnection) {
    let shared = home.shared.clone();
    tokio::task::spawn_local(async move {
        let _open = home.open.clone();
        let Some((opened, connect, client)) = arriving.open(&home) else { return };
        let admitting =
            admit(worker.clone(), shared.clone(), opened, connect, Known::Relayed(client, home));
        let served = Box::pin(admitting).await;
        serve(&worker, &shared, served).await;
    });
}

/// Serves an in-process subscriber (a *tap*) like a client that is already authenticated.
pub(crate) fn spawn_tap(
    worker: WorkerCell,
    (opened, connect, client): (Opened, Box<Connect>, Arc<Client>),
) {
    let shared = worker.borrow().cx.shared.clone();
    tokio::task::spawn_local(async move {
        let admitting =
            admit(worker.clone(), shared.clone(), opened, connect, Known::Client(client));
        serve(&worker, &shared, Box::pin(admitting).await).await;
    });
}

async fn serve(worker: &WorkerCell, shared: &Shared, served: Option<Served>) {
    match served {
        None => {}
        Some(Served::Here { open: _open, io, plain, key, number }) => {
            let reading = plain.map(|it| it.reading(packet_reader(worker, &io, key, number)));
            read_packets(worker, &io, reading, key, number).await;
            Box::pin(linger(&io)).await;
        }
        Some(Served::Elsewhere(relay)) => {
            let io = Box::pin(relay.run(worker, shared)).await;
            Box::pin(linger(&io)).await;
        }
    }
}

/// Runs the handshakes up to CONNACK. Returns `None` if they fail or the client is refused; any
/// error response has then been sent.
async fn begin(
    worker: WorkerCell,
    shared: Arc<Shared>,
    (listener, peer): (Arc<ListenerState>, SocketAddr),
    open: impl AsyncFnOnce(&Cell<Stage>) -> io::Result<Opened>,
) -> Option<Served> {
    let (limit, tls) = (listener.config.connect_timeout, listener.config.transport.tls());
    // A TLS handshake has a time limit of its own.
    let whole = limit + tls.map(|it| it.handshake_timeout).unwrap_or_default();
    let stage = &Cell::new(Stage { peer, failure: Cause::SocketFailed });
    let opening = async {
        let opened = open(stage).await?;
        stage.set(Stage { peer: opened.peer, failure: Cause::NoConnect });
        let connect = timeout(limit, read_connect(&opened)).await;
        io::Result::Ok((opened, connect))
    };
    match timeout(whole, opening).await {
        Ok(Ok((opened, Ok(Ok(connect))))) => {
            return admit(worker, shared, opened, connect, Known::Nothing).await;
        }
        Ok(Ok((opened, Ok(Err(refused))))) => refuse(&shared, opened, refused).await,
        Ok(Err(error)) => not_opened(&shared, &listener.config.name, stage.get(), &error),
        Ok(Ok((_, Err(_)))) | Err(_) => {
            shared.metrics.closed_connect_timeout.inc();
            let Stage { peer, failure } = stage.get();
            failed(peer.ip(), &listener.config.name, failure, Some(&"timed out"));
        }
    }
    None
}

/// Logs a failed TLS handshake, WebSocket upgrade or PROXY header. A client that simply disconnects
/// is logged at debug level only.
fn not_opened(shared: &Shared, listener: &str, Stage { peer, failure }: Stage, error: &io::Error) {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected, UnexpectedEof};
    let left = matches!(error.kind(), BrokenPipe | ConnectionReset | NotConnected | UnexpectedEof);
    shared.metrics.closed_connect_timeout.add((error.kind() == io::ErrorKind::TimedOut).into());
    let why = || tls::why(error).unwrap_or_else(|| error.to_string());
    if spanmq_trace::is_on() {
        let why = if left { "the client has closed the connection".to_owned() } else { why() };
        failed(peer.ip(), listener, failure, Some(&why));
    }
    if left {
        tracing::debug!(%peer, %listener, %error, "not opened");
    } else if let Some(suppressed) = shared.log_limit.allow() {
        let error = why();
        tracing::warn!(%peer, %listener, error, suppressed, "a connection was not opened");
    }
}

/// Why the first packet of a connection could not be read as a valid CONNECT.
#[derive(Debug)]
struct Refused {
    /// The MQTT version for the CONNACK; `None` if no CONNACK is sent.
    version: Option<Version>,
    bad: Option<BadPacket>,
}

/// Reads the first packet, which must be CONNECT [MQTT-3.1.0-1].
async fn read_connect(opened: &Opened) -> Result<Box<Connect>, Refused> {
    let limit = opened.listener.config.packet_bytes_max;
    poll_fn(|cx| {
        loop {
            match opened.io.with_read_dst(|buf| take_connect(buf, limit)) {
                Ok(Some(connect)) => return Poll::Ready(Ok(connect)),
                Ok(None) => {}
                Err(refused) => return Poll::Ready(Err(refused)),
            }
            match opened.io.poll_read_more(cx) {
                Poll::Ready(Ok(Some(()))) => {}
                Poll::Ready(_) => return Poll::Ready(Err(Refused { version: None, bad: None })),
                Poll::Pending => return Poll::Pending,
            }
        }
    })
    .await
}

fn take_connect(
    buf: &mut ntex_bytes::BytesMut,
    limit: u32,
) -> Result<Option<Box<Connect>>, Refused> {
    let silent = |bad| Refused { version: None, bad: Some(bad) };
    // An MQTT 3.1 client may set any flags but QoS 3, which is how a TLS handshake begins.
    if buf.first().is_some_and(|first| first >> 4 != kind::CONNECT || first >> 1 & 3 == 3) {
        return Err(silent(BadPacket::Protocol(wrong_protocol::instead_of_connect(buf))));
    }
    // The version is not known yet, so the rules of MQTT 5 for the header are applied below.
    let Some(frame) = codec::cut(Version::V311, buf, limit).map_err(silent)? else {
        return Ok(None);
    };
    if !frame.is_complete(buf.len()) {
        return Ok(None);
    }
    let bytes = buf.get(..frame.total).unwrap_or_default();
    let body = bytes.get(frame.header..).unwrap_or_default();
    let protocol_header = codec::protocol_header(body).map_err(|bad| Refused {
        // For an unsupported protocol level, reply in the 5.0 format if it is above 5, otherwise in
        // the 3.1.1 format.
        version: match bad {
            BadPacket::Version(level) if level & 0x7f > 5 => Some(Version::V5),
            BadPacket::Version(_) => Some(Version::V311),
            _ => None,
        },
        bad: Some(bad),
    })?;
    let version = protocol_header.version;
    if frame.first != kind::CONNECT << 4 && version != Version::V31 {
        return Err(silent(BadPacket::Malformed("reserved flags of the fixed header")));
    }
    let refused = |bad| Refused { version: Some(version), bad: Some(bad) };
    codec::cut(version, bytes, limit).map_err(refused)?;
    let packet = codec::decode(version, frame, bytes).map_err(refused)?;
    buf.advance_to(frame.total);
    match packet {
        Packet::Connect(connect) => Ok(Some(connect)),
        _ => Err(refused(BadPacket::Protocol("the first packet is not CONNECT"))),
    }
}

/// Rejects an invalid CONNECT, with a CONNACK if the protocol version has a code for the error.
async fn refuse(shared: &Shared, opened: Opened, refused: Refused) {
    let (ip, listener) = (opened.peer.ip(), &opened.listener.config.name);
    let Some(bad) = refused.bad else { return failed(ip, listener, Cause::ClosedEarly, None) };
    failed(ip, listener, Cause::BadConnect, Some(&bad));
    if let Some(suppressed) = shared.log_limit.allow() {
        tracing::warn!(error = %bad, peer = %opened.peer, %listener, suppressed, "CONNECT refused");
    }
    match bad {
        BadPacket::TooLarge { .. } => shared.metrics.closed_too_large.inc(),
        _ => shared.metrics.closed_protocol.inc(),
    }
    // MQTT 3.1.1 has codes only for a bad version or client ID; other errors just close the socket.
    let has_code = matches!(bad, BadPacket::Version(_) | BadPacket::ClientId(_));
    if let Some(version) = refused.version.filter(|version| version.is_v5() || has_code) {
        send_connack(&opened, version, ConnAck { code: bad.code(), ..Default::default() }).await;
    }
    if wrong_protocol::send_tls_alert(&opened.io).await {
        linger(&opened.io).await;
    }
}

async fn send_connack(opened: &Opened, version: Version, ack: ConnAck) {
    let encoder = Encoder { version, problem_info: true, packet_max: None };
    let mut packet = Vec::new();
    encoder.connack(&ack, &mut packet);
    if opened.io.encode_slice(&packet).is_ok() {
        linger(&opened.io).await;
    }
}

/// Flushes the remaining output and closes, with a timeout in case the client does not read.
async fn linger(io: &Io<Sealed>) {
    let _ = timeout(LINGER, async {
        let _ = io.flush(true).await;
        let _ = io.shutdown().await;
    })
    .await;
}

async fn admit(
    worker: WorkerCell,
    shared: Arc<Shared>,
    mut opened: Opened,
    connect: Box<Connect>,
    known: Known,
) -> Option<Served> {
    opened.timeline.connect_read = spanmq_clock::Instant::now();
    let (encoder, client_id) = (Encoder::of(&connect), connect.client_id.clone());
    let (version, keep_alive_s) = (encoder.version, granted_keep_alive(&connect, &opened));
    if shared.ports.authenticate.uses_services() {
        opened.permit.iter_mut().for_each(Permit::authenticated);
    }
    let admitted = connect::admit(&worker, &shared, &opened, *connect, known).await;
    if let Err(refusal) = &admitted
        && spanmq_trace::is_on()
    {
        trace::not_admitted(&shared, &opened, &client_id, refusal);
    }
    match admitted {
        Ok(Destination::Elsewhere(pipe)) => {
            Some(Served::Elsewhere(Box::new(Relay::new(opened, pipe, encoder, keep_alive_s))))
        }
        Ok(Destination::Here(admitted)) => {
            let (open, plain) = (admitted.home.open.clone(), opened.plain.clone());
            let (io, key, number) = admitted.attach(&worker, opened);
            Some(Served::Here { open, io, plain, key, number })
        }
        Err(_) if !opened.io.is_active() => {
            shared.metrics.connects_left.inc();
            None
        }
        // Close without a CONNACK: clients retry after a close, but some give up after a refusal.
        Err(Refusal { code: ReasonCode::SERVER_MOVED, .. }) => {
            opened.io.close();
            None
        }
        Err(Refusal { code, why, reason_string }) => {
            if let Some(suppressed) = shared.log_limit.allow() {
                let (listener, peer) = (&opened.listener.config.name, opened.peer);
                let code = format_args!("{code:#04x}");
                tracing::warn!(
                    ?client_id, %peer, %listener, %code, %why, suppressed, "CONNECT refused"
                );
            }
            match code {
                ReasonCode::SERVER_UNAVAILABLE
                | ReasonCode::SERVER_BUSY
                | ReasonCode::USE_ANOTHER_SERVER => shared.metrics.connects_unavailable.inc(),
                ReasonCode::BANNED => shared.metrics.connects_banned.inc(),
                _ => shared.metrics.connects_denied.inc(),
            }
            let reference = shared.drain.reference_for(code);
            let ack = ConnAck { code, reference, reason: reason_string, ..Default::default() };
            send_connack(&opened, version, ack).await;
            None
        }
    }
}

/// Returns a callback that lets the worker handle packets directly in the socket's task. When the
/// worker cannot take more input at once, the callback wakes the connection's task instead.
fn packet_reader(worker: &WorkerCell, io: &Io<Sealed>, key: SlotKey, number: u64) -> PacketReader {
    let (worker, io) = (worker.clone(), io.get_ref());
    Box::new(move |input| {
        let (bytes, step) = worker.borrow_mut().on_bytes(key, number, input);
        worker.borrow_mut().end_long_tick();
        if step != Step::Read {
            io.notify_dispatcher();
        }
        Handled { bytes, wants_more: step == Step::Read }
    })
}

/// Reads packets until either side closes the connection.
async fn read_packets(
    worker: &WorkerCell,
    io: &Io<Sealed>,
    reading: Option<Reading>,
    key: SlotKey,
    number: u64,
) {
    loop {
        let step = poll_fn(|cx| {
            let step = poll_packets(worker, io, key, number, cx);
            if let Some(reading) = &reading {
                reading.bypass_buffer(step == Step::Read && io.with_read_dst(|buf| buf.is_empty()));
            }
            match step {
                Step::End | Step::LookUp | Step::Pause | Step::Stuck => Poll::Ready(step),
                Step::Read | Step::Drain | Step::Full => Poll::Pending,
            }
        });
        let resumed = match step.await {
            Step::LookUp => Box::pin(look_up(worker, io, key, number)).await,
            Step::Pause => Box::pin(pause(worker, key, number)).await,
            Step::Stuck => Box::pin(pings::search(worker, io, key, number)).await,
            _ => None,
        };
        if resumed.is_none() {
            return;
        }
    }
}

fn poll_packets(
    worker: &WorkerCell,
    io: &Io<Sealed>,
    key: SlotKey,
    number: u64,
    cx: &mut Context<'_>,
) -> Step {
    loop {
        if io.is_wr_backpressure() {
            match io.poll_flush(cx, false) {
                Poll::Pending => return gone_or(worker, io, key, number, Step::Drain),
                Poll::Ready(Ok(())) => {
                    let mut worker = worker.borrow_mut();
                    worker.cx.begin();
                    worker.handle(key, |cx| sending::unstall(cx, number));
                }
                Poll::Ready(Err(_)) => return gone(worker, key, number),
            }
        }
        let step = io.with_read_dst(|buf| {
            let (bytes, step) = worker.borrow_mut().on_bytes(key, number, buf);
            buf.advance_to(bytes);
            step
        });
        worker.borrow_mut().end_long_tick();
        match step {
            Step::End | Step::LookUp | Step::Pause | Step::Stuck => return step,
            Step::Drain => continue,
            Step::Full => match io.poll_read_pause(cx) {
                // The rest of the input is handled when the publishes before it are done.
                Poll::Ready(IoStatusUpdate::PeerGone(_))
                    if io.with_read_dst(|it| !it.is_empty()) =>
                {
                    return Step::Full;
                }
                Poll::Ready(IoStatusUpdate::PeerGone(_)) => return gone(worker, key, number),
                Poll::Ready(IoStatusUpdate::WriteBackpressure) => continue,
                Poll::Ready(IoStatusUpdate::Timeout) | Poll::Pending => return Step::Full,
            },
            Step::Read => {}
        }
        match io.poll_read_more(cx) {
            Poll::Ready(Ok(Some(()))) => {}
            Poll::Ready(_) => return gone(worker, key, number),
            Poll::Pending => return Step::Read,
        }
    }
}

fn gone_or(worker: &WorkerCell, io: &Io<Sealed>, key: SlotKey, number: u64, step: Step) -> Step {
    if io.is_closed() { gone(worker, key, number) } else { step }
}

/// Handles a closed socket. Does nothing if the worker has already ended this connection.
fn gone(worker: &WorkerCell, key: SlotKey, number: u64) -> Step {
    let mut worker = worker.borrow_mut();
    worker.cx.begin();
    worker.guarded(key, |worker| worker.close_if(key, number, Close::reason(CloseReason::Gone)));
    Step::End
}
