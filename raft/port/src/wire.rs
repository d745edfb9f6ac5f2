//! Wires: ordered one-way frames with acknowledgements, one for each peer and channel. The wires of
//! one kind share a [trunk](crate::trunk).
//!
//! A session is a wire from its opening to its end. Nothing is kept for retransmission here: when a
//! session ends, the caller resends its unacknowledged frames in the next one. The port closes the old
//! session before the receiver gets the new one, so two sessions are never active at the same time.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;

use crate::connection::{CloseReason, FrameIo};
use crate::counters::Counters;
use crate::error::{WireClosed, WireSendError};
use crate::frame::FRAME_BYTES_MAX;
use crate::hello::{Purpose, Side};
use crate::peer::{Connected, Path, Peer, PeerShared};
use crate::peer_info::PeerId;
use crate::trunk::{IsBusy, Outgoing, Setup, Trunk, WIRE_KINDS, WireFrame, WireId};
use crate::tuning::PortTuning;

/// The buffer of each direction of a wire within one process.
const LOCAL_BUFFER_BYTES: usize = 64 << 10;

/// A body, and in order its *spans*: the parts that other wires to the same peer may send too, and that
/// then cross their trunk only once.
pub type Marked<'a> = (Bytes, &'a [std::ops::Range<usize>]);

/// This side's end of a wire. Dropping it closes the wire.
#[derive(Debug)]
struct End {
    trunk: Arc<Trunk>,
    wire: WireId,
}

impl End {
    fn open(trunk: Arc<Trunk>, channel: u16, label: Option<u64>) -> Self {
        Self { wire: trunk.with(|mux| mux.open(channel, label)), trunk }
    }

    fn frame(&self, seq: u64, (body, spans): Marked<'_>) -> Result<Outgoing, WireSendError> {
        match (body.len(), self.trunk.body_bytes_max) {
            (bytes, limit) if bytes > limit => Err(WireSendError::TooLarge { bytes, limit }),
            _ => Ok(Outgoing::new(WireFrame { seq, body }, spans)),
        }
    }

    async fn recv(&self) -> Option<WireFrame> {
        let mut frame = None;
        self.recv_many(1, |taken| frame = Some(taken)).await;
        frame
    }

    async fn recv_many(&self, limit: usize, mut take: impl FnMut(WireFrame)) -> usize {
        tokio::task::coop::consume_budget().await;
        poll_fn(|cx| self.trunk.with(|mux| mux.poll_take(self.wire, limit, cx, &mut take))).await
    }

    fn closed_reason(&self) -> WireClosed {
        let error = self.trunk.with(|mux| mux.error(self.wire));
        error.unwrap_or_else(|| WireClosed { reason: "closed by this node".to_owned() })
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.trunk.with(|mux| mux.release(self.wire));
    }
}

/// Sends on a wire: messages at the end that has opened it, and acknowledgements at the other. Cheap
/// to clone. Frames leave in the order of the calls.
#[derive(Debug, Clone)]
pub struct WireTx(Arc<End>);

impl WireTx {
    /// Queues one frame; waits while the queue is full.
    ///
    /// # Errors
    /// [`WireSendError`]; `Full` does not occur.
    pub async fn send(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.send_marked(seq, (body, &[])).await
    }

    /// As [`Self::send`], for a body with spans.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn send_marked(&self, seq: u64, body: Marked<'_>) -> Result<(), WireSendError> {
        let (End { trunk, wire }, frame) = (&*self.0, self.0.frame(seq, body)?);
        tokio::task::coop::consume_budget().await;
        poll_fn(|cx| trunk.with(|mux| mux.poll_send(*wire, &frame, cx))).await
    }

    /// Queues one frame if the queue has space.
    ///
    /// # Errors
    /// [`WireSendError`].
    pub fn try_send(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.0.trunk.try_send(self.0.wire, self.0.frame(seq, (body, &[]))?)
    }

    /// As [`Self::try_send`], but the calling thread writes a small frame itself, which saves a
    /// wake-up. On a busy trunk it first runs its other ready tasks, whose frames share the write.
    ///
    /// # Errors
    /// [`WireSendError`].
    pub fn try_send_now(&self, seq: u64, body: Bytes) -> Result<(), WireSendError> {
        self.try_send_marked_now(seq, (body, &[]))
    }

    /// As [`Self::try_send_now`], for a body with spans.
    ///
    /// # Errors
    /// [`WireSendError`].
    pub fn try_send_marked_now(&self, seq: u64, body: Marked<'_>) -> Result<(), WireSendError> {
        self.0.trunk.try_send_now(self.0.wire, self.0.frame(seq, body)?)
    }

    /// Whether the queue has space for a frame of this size.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.0.trunk.with(|mux| mux.has_room(self.0.wire, bytes))
    }

    /// Completes when the session has ended.
    pub async fn closed(&self) {
        poll_fn(|cx| self.0.trunk.with(|mux| mux.poll_closed(self.0.wire, cx))).await;
    }
}

/// One session of a wire, on the sending side. It is flushed and closed when this and all clones of
/// its [`WireTx`] are dropped.
#[derive(derive_more::Debug)]
pub struct WireSession {
    tx: WireTx,
    #[debug(skip)]
    is_busy: Option<Arc<IsBusy>>,
}

impl WireSession {
    fn new(end: End) -> Self {
        Self { tx: WireTx(Arc::new(end)), is_busy: None }
    }

    /// Creates both ends of a wire within this process. Must be called within a tokio runtime.
    pub fn local() -> (Self, WireInbound) {
        const DAY: Duration = Duration::from_secs(86_400);
        let tuning =
            &PortTuning { ping_every: DAY, dead_after: DAY * 365, ..PortTuning::default() };
        let start = |io, side| {
            let io = FrameIo::new(Box::new(io), FRAME_BYTES_MAX);
            let (reader, counters) = (&Handle::current(), &Arc::default());
            let setup = Setup { side, peer: None, reader, tuning, counters };
            let (trunk, running) = Trunk::new(io, setup, Box::new(|_, _, _| {}));
            let end = End { wire: trunk.with(|mux| mux.open_local()), trunk };
            tokio::spawn(running);
            end
        };
        let (near, far) = tokio::io::duplex(LOCAL_BUFFER_BYTES);
        (Self::new(start(near, Side::Dialler)), WireInbound::new(start(far, Side::Acceptor)))
    }

    /// The peer at the other end; `None` within one process.
    pub fn peer(&self) -> Option<&PeerId> {
        self.tx.0.trunk.peer.as_ref()
    }

    /// Keeps this session's trunk on a detour that has ended, for as long as `is_busy` returns true.
    pub(crate) fn keep_path_while(&mut self, is_busy: impl Fn() -> bool + Send + Sync + 'static) {
        self.tx.0.trunk.ask_if_busy(self.is_busy.insert(Arc::new(is_busy)));
    }

    /// The sending end, which can be cloned.
    pub fn tx(&self) -> &WireTx {
        &self.tx
    }

    /// Receives the next acknowledgement. The caller must keep receiving them, because unread ones
    /// stall the wire. Cancel-safe.
    ///
    /// # Errors
    /// [`WireClosed`] when the session has ended and all acknowledgements have been received.
    pub async fn ack(&mut self) -> Result<WireFrame, WireClosed> {
        self.tx.0.recv().await.ok_or_else(|| self.tx.0.closed_reason())
    }

    /// Lets the thread that reads the socket handle acknowledgements, which saves a wake-up. `handle`
    /// must not block, and returns false to leave one to [`Self::ack`].
    ///
    /// It gets an acknowledgement only if `ack` was called again after returning all earlier ones. A
    /// call may still be running when the session has been dropped.
    pub fn on_ack(&mut self, handle: impl Fn(&WireFrame) -> bool + Send + Sync + 'static) {
        self.tx.0.trunk.with(|mux| mux.set_shortcut(self.tx.0.wire, Arc::new(handle)));
    }
}

impl Drop for WireSession {
    fn drop(&mut self) {
        drop(self.tx.0.trunk.with(|mux| mux.stop_reading(self.tx.0.wire)));
    }
}

/// One channel to one peer. Each channel must have a single owner, because a second session closes
/// the first at the receiver.
#[derive(Debug)]
pub struct Wire {
    shared: Arc<PeerShared>,
    channel: u16,
    label: Option<u64>,
    reader: Option<Handle>,
}

impl Wire {
    /// Names the runtime that reads the acknowledgements, instead of the caller's. All wires of one
    /// kind to one peer must name the same.
    #[must_use]
    pub fn read_on(self, reader: Handle) -> Self {
        Self { reader: Some(reader), ..self }
    }

    /// Sets the number that the receiver gets as [`WireInbound::label`].
    #[must_use]
    pub fn labelled(self, label: u64) -> Self {
        Self { label: Some(label), ..self }
    }

    /// Opens a session, and dials with back-off if there is no trunk. The caller's runtime writes
    /// the socket. If the peer does not take wires yet, the session has ended already. Cancel-safe.
    ///
    /// # Errors
    /// [`WireClosed`] when the peer was removed from the pool.
    pub async fn connect(&mut self) -> Result<WireSession, WireClosed> {
        loop {
            let mut slot = self.shared.trunks[usize::from(self.channel % WIRE_KINDS)].lock().await;
            let known = slot.upgrade().filter(|it| !it.with(|mux| mux.has_ended()));
            let removed = || WireClosed { reason: "the peer was removed".to_owned() };
            let (end, is_new) = match known {
                Some(trunk) => (End::open(trunk, self.channel, self.label), false),
                None => (self.dial(&mut slot).await.ok_or_else(removed)?, true),
            };
            drop(slot);
            // An earlier trunk may have died unnoticed, so wait for the peer's answer.
            if poll_fn(|cx| end.trunk.with(|mux| mux.poll_open(end.wire, cx))).await || is_new {
                return Ok(WireSession::new(end));
            }
        }
    }

    /// Starts a trunk with this wire, and puts it into `slot`.
    async fn dial(&self, slot: &mut Weak<Trunk>) -> Option<End> {
        let Connected { io, peer, path, mut target } =
            self.shared.dial_until_connected(Purpose::Wire(self.channel)).await?;
        let (tuning, counters) = (self.shared.context.tuning(), &self.shared.counters);
        let reader = &self.reader.clone().unwrap_or_else(Handle::current);
        let setup = Setup { side: Side::Dialler, peer: Some(peer), reader, tuning, counters };
        let (trunk, running) = Trunk::new(io, setup, Box::new(|_, _, _| {}));
        *slot = Arc::downgrade(&trunk);
        let (end, pause) =
            (End::open(Arc::clone(&trunk), self.channel, self.label), tuning.ping_every);
        tokio::spawn(async move {
            let mut running = std::pin::pin!(running);
            trunk.end(&tokio::select! {
                reason = &mut running => reason,
                _ = target.changed() => CloseReason::Local("the peer was removed or has moved"),
                () = leave_detour(path, &trunk, pause) => CloseReason::Local("the detour has ended"),
            });
        });
        Some(end)
    }
}

/// Completes when the trunk must reconnect, because its detour has ended.
async fn leave_detour(path: Path, trunk: &Trunk, pause: Duration) {
    path.outdated().await;
    while trunk.is_busy() {
        tokio::time::sleep(pause).await;
    }
}

/// One session of a wire, on the receiving side. It is flushed and closed when this is dropped.
#[derive(Debug)]
pub struct WireInbound(WireTx);

impl WireInbound {
    fn new(end: End) -> Self {
        Self(WireTx(Arc::new(end)))
    }

    /// The next frame; `None` when the session has ended. Cancel-safe.
    pub async fn recv(&mut self) -> Option<WireFrame> {
        self.0.0.recv().await
    }

    /// Waits for at least one frame and receives up to `limit`. Returns 0 if the session has ended.
    /// Cancel-safe.
    pub async fn recv_many(&mut self, out: &mut Vec<WireFrame>, limit: usize) -> usize {
        self.0.0.recv_many(limit, |frame| out.push(frame)).await
    }

    /// The handle for sending acknowledgements, which can be cloned.
    pub fn acker(&self) -> &WireTx {
        &self.0
    }

    /// What the sender has set with [`Wire::labelled`].
    pub fn label(&self) -> Option<u64> {
        self.0.0.trunk.with(|mux| mux.label(self.0.0.wire))
    }

    /// Whether the session has ended. Frames may still be waiting.
    pub fn is_closed(&self) -> bool {
        self.0.0.trunk.with(|mux| mux.error(self.0.0.wire)).is_some()
    }

    /// Why the session has ended.
    pub fn closed_reason(&self) -> WireClosed {
        self.0.0.closed_reason()
    }
}

impl Drop for WireInbound {
    fn drop(&mut self) {
        let End { trunk, wire } = &*self.0.0;
        trunk.with(|mux| {
            mux.stop_reading(*wire);
            mux.close(*wire);
        });
    }
}

/// Runs the receiving side of a trunk that `peer` has dialled, and passes each of its wires to `open`.
pub(crate) async fn serve(
    io: FrameIo,
    peer: PeerId,
    reader: Handle,
    (tuning, counters): (PortTuning, Arc<Counters>),
    open: impl Fn(u16, WireInbound) + Send + Sync + 'static,
) -> CloseReason {
    let accept = move |trunk: &Arc<Trunk>, wire, channel| {
        open(channel, WireInbound::new(End { trunk: Arc::clone(trunk), wire }));
    };
    let (reader, tuning, counters) = (&reader, &tuning, &counters);
    let setup = Setup { side: Side::Acceptor, peer: Some(peer), reader, tuning, counters };
    let (_, running) = Trunk::new(io, setup, Box::new(accept));
    running.await
}

impl Peer {
    /// The wire to this peer on `channel`. Nothing is dialled before [`Wire::connect`]. Each
    /// channel must have a single owner.
    pub fn wire(&self, channel: u16) -> Wire {
        Wire { shared: Arc::clone(self.shared()), channel, label: None, reader: None }
    }
}
