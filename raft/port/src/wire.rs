//! Wires: ordered one-way frames with acknowledgements, on one socket per peer and channel.
//!
//! A session is one connection. Nothing is kept for retransmission here: when a session ends, the
//! caller resends its unacknowledged frames in the next one. The port closes the old session before
//! the receiver gets the new one, so two sessions are never active at the same time.

use std::sync::{Arc, OnceLock, Weak};

use bytes::{Buf, BufMut, Bytes};

use crate::connection::{
    self, CloseReason, Connection, FrameIo, FrameSink, OutFrame, Outbox, Socket,
};
use crate::counters::{Counters, count};
use crate::error::{WireClosed, WireSendError};
use crate::frame::{Frame, FrameError, FrameKind};
use crate::peer::{Connected, Path, Peer, PeerShared};
use crate::peer_info::PeerId;
use crate::queue::{self, Closed, QueueRx, QueueTx, TryPushError};
use crate::tuning::PortTuning;

/// A larger frame is always left to the connection's task, which encrypts it on another core.
const WRITE_NOW_BYTES_MAX: usize = 16 << 10;

/// One message on a wire. `body` shares the connection's read buffer, so copy it before keeping it
/// for long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireFrame {
    /// The frame's sequence number, chosen by the sender. The transport neither assigns nor checks
    /// it.
    pub seq: u64,
    pub body: Bytes,
}

/// An acknowledgement on a wire. By convention it confirms all frames up to `seq`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireAck {
    pub seq: u64,
    /// Extra data of the acknowledgement, defined by the wire's user, such as a list of refused
    /// messages or an applied index. Usually empty.
    pub body: Bytes,
}

fn numbered(kind: FrameKind, seq: u64, body: Bytes) -> OutFrame {
    OutFrame::new(kind, |head| head.put_u64(seq), body)
}

fn parse(mut body: Bytes, kind: &'static str) -> Result<(u64, Bytes), FrameError> {
    let seq = body.try_get_u64().map_err(|_| FrameError::Body { kind })?;
    Ok((seq, body))
}

/// The reason why a connection ended, shared with all remaining handles to it.
#[derive(Debug, Clone, Default)]
struct Ending(Arc<OnceLock<String>>);

impl Ending {
    fn closed(&self) -> WireClosed {
        let reason = self.0.get().cloned();
        WireClosed { reason: reason.unwrap_or_else(|| "closed by this node".to_owned()) }
    }

    fn set(&self, reason: &CloseReason) {
        drop(self.0.set(reason.to_string()));
    }
}

/// A sender of sequence-numbered frames: messages on one end of a wire, acks on the other.
#[derive(Debug, Clone)]
struct Numbered {
    kind: FrameKind,
    queue: QueueTx<OutFrame>,
    /// Dangling for an in-process wire.
    socket: Weak<Socket>,
    body_bytes_max: usize,
    counters: Arc<Counters>,
    ending: Ending,
}

impl Numbered {
    async fn send(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.check(&body)?;
        let frame = numbered(self.kind, seq, body);
        let cost = frame.wire_len();
        self.queue.push(frame, cost).await.map_err(|Closed| self.ending.closed().into())
    }

    fn try_send(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.check(&body)?;
        self.try_push(numbered(self.kind, seq, body))
    }

    fn try_send_now(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.check(&body)?;
        let frame = numbered(self.kind, seq, body);
        let is_written = frame.wire_len() <= WRITE_NOW_BYTES_MAX
            && self.queue.is_empty()
            && self.socket.upgrade().is_some_and(|socket| socket.try_write(&frame));
        if is_written { Ok(()) } else { self.try_push(frame) }
    }

    fn try_push(&self, frame: OutFrame) -> Result<(), WireSendError> {
        let cost = frame.wire_len();
        self.queue.try_push(frame, cost).map_err(|error| match error {
            TryPushError::Full => {
                count(&self.counters.queue_full);
                WireSendError::Full
            }
            TryPushError::Closed => self.ending.closed().into(),
        })
    }

    fn check(&self, body: &Bytes) -> Result<(), WireSendError> {
        match body.len() {
            bytes if bytes > self.body_bytes_max => {
                Err(WireSendError::TooLarge { bytes, limit: self.body_bytes_max })
            }
            _ => Ok(()),
        }
    }
}

/// The sending end of one connection of a wire. The connection is flushed and closed when all
/// clones are dropped.
#[derive(Debug, Clone)]
pub struct WireTx(Numbered);

impl WireTx {
    /// Queues one message; waits while the queue is full. Frames leave in the order of the calls.
    ///
    /// # Errors
    /// [`WireSendError`]; `Full` does not occur.
    pub async fn send(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.0.send(seq, body).await
    }

    /// Queues one message if the queue has space.
    ///
    /// # Errors
    /// [`WireSendError`].
    pub fn try_send(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.0.try_send(seq, body)
    }

    /// As [`Self::try_send`], but the calling thread writes a small message itself if the wire is
    /// idle. That saves a wake-up and costs a system call, so use it for what is already a batch.
    ///
    /// # Errors
    /// [`WireSendError`].
    pub fn try_send_now(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.0.try_send_now(seq, body)
    }

    /// Whether no message is queued.
    pub fn is_idle(&self) -> bool {
        self.0.queue.is_empty()
    }

    /// Completes when the wire's connection has ended.
    pub async fn closed(&self) {
        self.0.queue.closed().await;
    }
}

/// Tells whether closing a wire now would disconnect clients.
type IsBusy = Arc<OnceLock<Box<dyn Fn() -> bool + Send + Sync>>>;

/// One connection of a wire, on the sending side.
#[derive(derive_more::Debug)]
pub struct WireSession {
    tx: WireTx,
    acks: QueueRx<WireAck>,
    ending: Ending,
    peer: Option<PeerId>,
    #[debug(skip)]
    is_busy: IsBusy,
}

impl WireSession {
    /// Creates both ends of an in-process wire. Must be called within a tokio runtime.
    pub fn local() -> (Self, WireInbound) {
        let (tx, frames) = relay(FrameKind::Wire, |seq, body| WireFrame { seq, body });
        let (acker, acks) = relay(FrameKind::Ack, |seq, body| WireAck { seq, body });
        let (ending, is_busy) = Default::default();
        let session = Self { tx: WireTx(tx), acks, ending, peer: None, is_busy };
        (session, WireInbound { frames, acker: WireAcker(acker) })
    }

    /// The peer at the other end; `None` for an in-process wire.
    pub fn peer(&self) -> Option<&PeerId> {
        self.peer.as_ref()
    }

    /// Keeps this session on a detour that has ended, for as long as `is_busy` returns true.
    pub(crate) fn keep_path_while(&self, is_busy: impl Fn() -> bool + Send + Sync + 'static) {
        self.is_busy.get_or_init(|| Box::new(is_busy));
    }

    /// The sending end, which can be cloned.
    pub fn tx(&self) -> &WireTx {
        &self.tx
    }

    /// Receives the next acknowledgement. The caller must keep receiving them, because a full ack
    /// queue stalls the connection. Cancel-safe.
    ///
    /// # Errors
    /// [`WireClosed`] when the session has ended and all acks have been received.
    pub async fn ack(&mut self) -> Result<WireAck, WireClosed> {
        self.acks.recv().await.ok_or_else(|| self.ending.closed())
    }
}

/// Creates one direction of an in-process wire.
fn relay<T: Send + 'static>(kind: FrameKind, make: fn(u64, Bytes) -> T) -> (Numbered, QueueRx<T>) {
    let tuning = PortTuning::default();
    let (queue, mut sent) =
        queue::bounded::<OutFrame>(tuning.queue_frames_max, tuning.queue_bytes_max);
    let (onward, received) = queue::bounded(tuning.queue_frames_max, tuning.queue_bytes_max);
    tokio::spawn(async move {
        while let Some((seq, body)) = sent.recv().await.map(OutFrame::into_numbered) {
            let cost = body.len();
            if onward.push(make(seq, body), cost).await.is_err() {
                return;
            }
        }
    });
    let (body_bytes_max, counters) = (connection::body_bytes_max(&tuning), Arc::default());
    let (socket, ending) = (Weak::new(), Ending::default());
    (Numbered { kind, queue, socket, body_bytes_max, counters, ending }, received)
}

/// One channel to one peer. Each channel must have a single owner, because a second session closes
/// the first at the receiver.
#[derive(Debug)]
pub struct Wire {
    shared: Arc<PeerShared>,
    channel: u16,
}

impl Wire {
    /// Dials with back-off until a session is established. The socket lives on the caller's
    /// runtime, so frames are sent without a thread switch. Cancel-safe.
    ///
    /// # Errors
    /// [`WireClosed`] when the peer was removed from the pool.
    pub async fn connect(&mut self) -> Result<WireSession, WireClosed> {
        let connected = self.shared.dial_until_connected(crate::Purpose::Wire(self.channel)).await;
        let session = connected.map(|connected| start_session(&self.shared, connected));
        session.ok_or_else(|| WireClosed { reason: "the peer was removed".to_owned() })
    }
}

fn start_session(shared: &Arc<PeerShared>, connected: Connected) -> WireSession {
    let Connected { io, peer, path, mut target } = connected;
    let tuning = shared.context.tuning().clone();
    let counters = Arc::clone(&shared.counters);
    let (queue, first) = queue::bounded(tuning.queue_frames_max, tuning.queue_bytes_max);
    let (acks_tx, acks) = queue::bounded(tuning.queue_frames_max, tuning.queue_bytes_max);
    let (io, ending) = (Connection::from(io), Ending::default());
    let numbered = Numbered {
        kind: FrameKind::Wire,
        queue,
        socket: io.socket(),
        body_bytes_max: connection::body_bytes_max(&tuning),
        counters: Arc::clone(&counters),
        ending: ending.clone(),
    };
    let (tx, peer, is_busy) = (WireTx(numbered), Some(peer), IsBusy::default());
    let session = WireSession { tx, acks, ending: ending.clone(), peer, is_busy: is_busy.clone() };
    tokio::spawn(async move {
        let mut sink = AckSink(acks_tx);
        let outbox = Outbox { first, rest: None };
        let reason = tokio::select! {
            reason = connection::run(io, outbox, &tuning, &counters, &mut sink) => reason,
            _ = target.changed() => CloseReason::Local("the peer was removed or has moved"),
            () = leave_detour(path, is_busy, &tuning) => CloseReason::Local("the detour has ended"),
        };
        ending.set(&reason);
    });
    session
}

/// Completes when the wire must reconnect, because its detour has ended.
async fn leave_detour(path: Path, is_busy: IsBusy, tuning: &PortTuning) {
    path.outdated().await;
    while is_busy.get().is_some_and(|is_busy| is_busy()) {
        tokio::time::sleep(tuning.ping_every).await;
    }
}

struct AckSink(QueueTx<WireAck>);

impl FrameSink for AckSink {
    async fn accept(&mut self, frame: Frame) -> Result<(), CloseReason> {
        if frame.kind != FrameKind::Ack {
            return Err(FrameError::Unexpected { found: frame.kind.name() }.into());
        }
        let cost = frame.body.len();
        let (seq, body) = parse(frame.body, "ack")?;
        // Discard the ack if nobody reads acks: the caller dropped its `WireSession` and kept only
        // a `WireTx`.
        drop(self.0.push(WireAck { seq, body }, cost).await);
        Ok(())
    }
}

/// The receiving end of one connection of a wire.
#[derive(Debug)]
pub struct WireInbound {
    frames: QueueRx<WireFrame>,
    acker: WireAcker,
}

/// Sends acknowledgements back to the sending end of a wire. Cheap to clone.
#[derive(Debug, Clone)]
pub struct WireAcker(Numbered);

impl WireInbound {
    /// The next frame; `None` when the wire's connection has ended. Safe to cancel.
    pub async fn recv(&mut self) -> Option<WireFrame> {
        self.frames.recv().await
    }

    /// Waits for at least one frame and receives up to `limit`. Returns 0 if the session has ended.
    /// Cancel-safe.
    pub async fn recv_many(&mut self, out: &mut Vec<WireFrame>, limit: usize) -> usize {
        let mut held = Vec::new();
        let n = self.frames.recv_many(&mut held, limit).await;
        out.extend(held.into_iter().map(|held| held.item));
        n
    }

    /// The handle for sending acknowledgements, which can be cloned.
    pub fn acker(&self) -> &WireAcker {
        &self.acker
    }

    /// Whether the wire's connection has ended. Frames may still be waiting.
    pub fn is_closed(&self) -> bool {
        self.frames.is_closed()
    }

    /// Why the wire's connection has ended.
    pub fn closed_reason(&self) -> WireClosed {
        self.acker.0.ending.closed()
    }
}

impl WireAcker {
    /// Queues an acknowledgement for `seq`; waits while the queue is full.
    ///
    /// # Errors
    /// [`WireSendError`]; `Full` does not occur.
    pub async fn ack(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.0.send(seq, body).await
    }

    /// Queues an acknowledgement if the queue has space.
    ///
    /// # Errors
    /// [`WireSendError`].
    pub fn try_ack(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.0.try_send(seq, body)
    }

    /// As [`WireTx::try_send_now`], for an acknowledgement.
    ///
    /// # Errors
    /// [`WireSendError`].
    pub fn try_ack_now(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.0.try_send_now(seq, body)
    }
}

/// Runs the receiving side until the connection ends or the handler drops its `WireInbound`.
pub(crate) async fn serve_wire(
    io: FrameIo,
    tuning: &PortTuning,
    counters: &Arc<Counters>,
    open: impl FnOnce(WireInbound),
) -> CloseReason {
    let (frames_tx, frames) = queue::bounded(tuning.queue_frames_max, tuning.queue_bytes_max);
    let (acks, first) = queue::bounded(tuning.queue_frames_max, tuning.queue_bytes_max);
    let (io, ending) = (Connection::from(io), Ending::default());
    let numbered = Numbered {
        kind: FrameKind::Ack,
        queue: acks,
        socket: io.socket(),
        body_bytes_max: connection::body_bytes_max(tuning),
        counters: Arc::clone(counters),
        ending: ending.clone(),
    };
    // Record a close reason even if this future is dropped, which happens when a newer connection
    // replaces this one or the cluster port shuts down.
    let _end = EndOnDrop(ending.clone());
    let acker = WireAcker(numbered);
    let _keep_open = acker.clone();
    let mut sink = WireSink(frames_tx.clone());
    open(WireInbound { frames, acker });
    let outbox = Outbox { first, rest: None };
    let reason = tokio::select! {
        reason = connection::run(io, outbox, tuning, counters, &mut sink) => reason,
        () = frames_tx.closed() => CloseReason::Local("the receiver closed the wire"),
    };
    ending.set(&reason);
    reason
}

struct EndOnDrop(Ending);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.set(&CloseReason::Local("a newer session took over, or the port was closed"));
    }
}

struct WireSink(QueueTx<WireFrame>);

impl FrameSink for WireSink {
    async fn accept(&mut self, frame: Frame) -> Result<(), CloseReason> {
        if frame.kind != FrameKind::Wire {
            return Err(FrameError::Unexpected { found: frame.kind.name() }.into());
        }
        let cost = frame.body.len();
        let (seq, body) = parse(frame.body, "wire")?;
        let pushed = self.0.push(WireFrame { seq, body }, cost).await;
        pushed.map_err(|Closed| CloseReason::Local("the receiver closed the wire"))
    }
}

impl Peer {
    /// The wire to this peer on `channel`. Nothing is dialled before [`Wire::connect`]. Each
    /// channel must have a single owner.
    pub fn wire(&self, channel: u16) -> Wire {
        Wire { shared: Arc::clone(self.shared()), channel }
    }
}
