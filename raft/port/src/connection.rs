//! Runs a connection after its handshake: batched writes, incoming frames, pings and closing.

mod duplex;
mod socket;

use std::{
    io,
    os::fd::AsFd,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc,
    time::{Instant, MissedTickBehavior},
};

use self::duplex::Duplex;
pub(crate) use self::socket::Socket;
use crate::counters::{Counters, count};
use crate::frame::{self, Frame, FrameDecoder, FrameError, FrameKind};
use crate::queue::{Held, QueueRx};
use crate::tuning::PortTuning;

/// Maximum number of frames in one write batch.
const BATCH_FRAMES_MAX: usize = 256;
const READ_BYTES: usize = 16 * 1024;
/// Maximum number of queued pongs. Further ones are dropped, because the peer needs only one.
const PONGS_MAX: usize = 4;

pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {
    /// The underlying TCP socket, if there is one.
    fn socket(&mut self) -> Option<&mut TcpStream>;
}

impl Io for TcpStream {
    fn socket(&mut self) -> Option<&mut TcpStream> {
        Some(self)
    }
}

impl Io for tokio_rustls::server::TlsStream<TcpStream> {
    fn socket(&mut self) -> Option<&mut TcpStream> {
        Some(self.get_mut().0)
    }
}

impl<T: Io> Io for tokio_rustls::client::TlsStream<T> {
    fn socket(&mut self) -> Option<&mut TcpStream> {
        self.get_mut().0.socket()
    }
}

impl Io for Box<dyn Io> {
    fn socket(&mut self) -> Option<&mut TcpStream> {
        (**self).socket()
    }
}

#[cfg(test)]
impl Io for tokio::io::DuplexStream {
    fn socket(&mut self) -> Option<&mut TcpStream> {
        None
    }
}

/// A socket with or without TLS, and the decoder that buffers bytes read past the last frame.
pub(crate) struct FrameIo {
    pub(crate) io: Box<dyn Io>,
    pub(crate) decoder: FrameDecoder,
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("the peer closed the connection")]
    Eof,
    #[error("no byte for {0:?}: the peer or the path to it is gone")]
    Dead(Duration),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("the connection broke: {0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Local(&'static str),
}

impl FrameIo {
    pub(crate) fn new(io: Box<dyn Io>, length_max: u32) -> Self {
        Self { io, decoder: FrameDecoder::new(length_max) }
    }

    /// Moves the socket from the tokio runtime that created it to the current runtime.
    pub(crate) fn move_here(&mut self) -> io::Result<()> {
        if let Some(socket) = self.io.socket() {
            // Register a duplicate of the socket with this runtime and swap it in, because the
            // original cannot be moved out of the TLS stream.
            *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        }
        Ok(())
    }

    /// Reads the next frame. The caller must apply a timeout.
    pub(crate) async fn read(&mut self) -> Result<Frame, CloseReason> {
        loop {
            if let Some(frame) = self.decoder.decode()? {
                return Ok(frame);
            }
            read_more(&mut self.io, &mut self.decoder).await?;
        }
    }

    pub(crate) async fn write(&mut self, frame: &Frame) -> io::Result<()> {
        let mut out = BytesMut::with_capacity(frame.wire_len());
        frame.encode(&mut out);
        self.io.write_all(&out).await?;
        self.io.flush().await
    }
}

/// Reads once from the socket into the decoder's buffer. Cancel-safe.
async fn read_more<R: AsyncRead + Unpin>(
    io: &mut R,
    decoder: &mut FrameDecoder,
) -> Result<(), CloseReason> {
    // Use up most of the buffer first. The last frame usually still shares it, so reserving the full
    // size would allocate a new one for each read.
    let buffer = decoder.buffer_mut();
    if buffer.capacity() - buffer.len() < READ_BYTES / 4 {
        buffer.reserve(READ_BYTES);
    }
    match io.read_buf(buffer).await? {
        0 => Err(CloseReason::Eof),
        _ => Ok(()),
    }
}

/// Reads until a frame is complete. The peer counts as dead when no byte arrives for `silence_max`.
/// On a slow network one frame or TLS record may take longer than that, so progress is checked with
/// the kernel's count of received bytes.
async fn read_frame(
    mut io: &Duplex<Box<dyn Io>>,
    decoder: &mut FrameDecoder,
    silence_max: Duration,
) -> Result<Frame, CloseReason> {
    let (mut received, mut silent_halves) = (None, 0);
    loop {
        if let Some(frame) = decoder.decode()? {
            return Ok(frame);
        }
        if let Ok(read) = tokio::time::timeout(silence_max / 2, read_more(&mut io, decoder)).await {
            read?;
            (received, silent_halves) = (None, 0);
            continue;
        }
        let counters = io.0.lock().socket().and_then(|socket| spanmq_tcp::counters(&*socket));
        let before = std::mem::replace(&mut received, counters.map(|it| it.received));
        silent_halves = if before.is_some() && received > before { 0 } else { silent_halves + 1 };
        if silent_halves == 2 {
            return Err(CloseReason::Dead(silence_max));
        }
    }
}

/// An outgoing frame: a short header and the caller's body, kept separate to avoid a copy.
#[derive(Debug)]
pub(crate) struct OutFrame {
    kind: FrameKind,
    head: [u8; HEAD_MAX],
    head_len: usize,
    body: Bytes,
}

const HEAD_MAX: usize = 16;

impl OutFrame {
    /// Creates a frame. `head` writes its header, of at most [`HEAD_MAX`] bytes.
    pub(crate) fn new(kind: FrameKind, head: impl FnOnce(&mut &mut [u8]), body: Bytes) -> Self {
        let mut bytes = [0; HEAD_MAX];
        let mut rest = &mut bytes[..];
        head(&mut rest);
        let head_len = HEAD_MAX - rest.len();
        Self { kind, head: bytes, head_len, body }
    }

    /// Splits a wire frame into its sequence number and body.
    pub(crate) fn into_numbered(self) -> (u64, Bytes) {
        (self.head.first_chunk().copied().map_or(0, u64::from_be_bytes), self.body)
    }

    pub(crate) fn wire_len(&self) -> usize {
        frame::wire_len(self.head_len + self.body.len())
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        frame::encode_parts(
            out,
            self.kind,
            self.head.get(..self.head_len).unwrap_or(&[]),
            &self.body,
        );
    }
}

/// The largest body that fits into a frame of `frame_bytes_max` together with the header.
pub(crate) fn body_bytes_max(tuning: &PortTuning) -> usize {
    let length_max = tuning.frame_bytes_max.min(frame::FRAME_BYTES_MAX) as usize;
    length_max.saturating_sub(HEAD_MAX + 2)
}

/// Consumes incoming frames in order. Nothing is read while `accept` is pending, which provides
/// back-pressure.
pub(crate) trait FrameSink: Send {
    fn accept(&mut self, frame: Frame) -> impl Future<Output = Result<(), CloseReason>> + Send;
}

/// The queues of outgoing frames. Frames in `first` have priority over those in `rest`.
pub(crate) struct Outbox {
    pub(crate) first: QueueRx<OutFrame>,
    pub(crate) rest: Option<QueueRx<OutFrame>>,
}

/// A connection whose handshake is complete.
pub(crate) struct Connection {
    socket: Arc<Socket>,
    decoder: FrameDecoder,
}

impl From<FrameIo> for Connection {
    fn from(FrameIo { io, decoder }: FrameIo) -> Self {
        Self { socket: Socket::new(io), decoder }
    }
}

impl Connection {
    /// The socket, for other threads to write to. They do not keep it open.
    pub(crate) fn socket(&self) -> Weak<Socket> {
        Arc::downgrade(&self.socket)
    }
}

/// Runs a connection until it ends. Dropping the future closes it.
pub(crate) async fn run(
    connection: impl Into<Connection>,
    outbox: Outbox,
    tuning: &PortTuning,
    counters: &Arc<Counters>,
    sink: &mut impl FrameSink,
) -> CloseReason {
    let Connection { socket, mut decoder } = connection.into();
    decoder.set_length_max(tuning.frame_bytes_max);
    let (pongs_tx, pongs_rx) = mpsc::channel(PONGS_MAX);
    let epoch = Instant::now();
    let reading = async {
        loop {
            let frame = read_frame(&socket.io, &mut decoder, tuning.dead_after).await?;
            count(&counters.frames_in);
            match frame.kind {
                FrameKind::Ping => drop(pongs_tx.try_send(stamp(&frame.body, "ping")?)),
                FrameKind::Pong => {
                    let sent = Duration::from_micros(stamp(&frame.body, "pong")?);
                    let rtt = epoch.elapsed().saturating_sub(sent).as_micros();
                    counters.rtt_us.store(u64::try_from(rtt).unwrap_or(u64::MAX), Relaxed);
                }
                _ => sink.accept(frame).await?,
            }
        }
    };
    let ended: Result<(), CloseReason> = tokio::select! {
        ended = reading => ended,
        ended = write_frames(&socket, outbox, pongs_rx, epoch, tuning) => ended,
    };
    let reason = ended.err().unwrap_or(CloseReason::Local("closed by this node"));
    match &reason {
        CloseReason::Dead(_) => count(&counters.dead),
        CloseReason::Frame(_) => count(&counters.bad_frames),
        _ => {}
    }
    reason
}

fn stamp(mut body: &[u8], kind: &'static str) -> Result<u64, FrameError> {
    match body.try_get_u64() {
        Ok(stamp) if body.is_empty() => Ok(stamp),
        _ => Err(FrameError::Body { kind }),
    }
}

/// Writes queued frames in batches, and a ping at every interval unless the peer pings. Returns when
/// all senders are dropped.
async fn write_frames(
    socket: &Socket,
    outbox: Outbox,
    mut pongs: mpsc::Receiver<u64>,
    epoch: Instant,
    tuning: &PortTuning,
) -> Result<(), CloseReason> {
    let Outbox { mut first, mut rest } = outbox;
    let mut batch: Vec<Held<OutFrame>> = Vec::new();
    let mut ping = tokio::time::interval(tuning.ping_every.max(Duration::from_millis(1)));
    ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let stamped = |kind, stamp| Some(OutFrame::new(kind, |head| head.put_u64(stamp), Bytes::new()));
    loop {
        let single = tokio::select! {
            biased;
            _ = ping.tick() => {
                stamped(FrameKind::Ping, epoch.elapsed().as_micros().try_into().unwrap_or(u64::MAX))
            }
            Some(stamp) = pongs.recv() => {
                // A ping and its pong show both sides that the other is alive, so leave the next
                // ping to the peer. That halves the packets of an idle cluster.
                ping.reset_after(tuning.ping_every * 3 / 2);
                stamped(FrameKind::Pong, stamp)
            }
            n = first.recv_many(&mut batch, BATCH_FRAMES_MAX) => match n {
                0 => return Ok(socket.writer().await?.close().await?),
                _ => None,
            },
            // Take one low-priority frame at a time, so that a priority frame waits for at most one.
            one = recv_one(&mut rest) => {
                rest.take_if(|_| one.is_none());
                one
            }
            () = socket.unfinished.notified() => None,
        };
        // The frames of `batch` count as queued until the socket is locked, so that no other thread
        // can write a later frame before them.
        let mut writer = socket.writer().await?;
        if let Some(frame) = single {
            writer.push(&frame).await?;
        }
        for held in batch.drain(..) {
            writer.push(&held.item).await?;
        }
        writer.flush().await?;
    }
}

async fn recv_one(rest: &mut Option<QueueRx<OutFrame>>) -> Option<OutFrame> {
    match rest {
        Some(rest) => rest.recv().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue;

    fn frame(fill: u8, len: usize) -> (OutFrame, usize) {
        let frame = OutFrame::new(FrameKind::Request, |_| {}, vec![fill; len].into());
        let cost = frame.wire_len();
        (frame, cost)
    }

    struct Ignore;

    impl FrameSink for Ignore {
        async fn accept(&mut self, _: Frame) -> Result<(), CloseReason> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn small_frames_overtake_large_ones_and_all_arrive() {
        let tuning = PortTuning::default();
        let (first_tx, first) = queue::bounded(10, 1_000_000);
        let (rest_tx, rest) = queue::bounded(10, 1_000_000);
        for (tx, fill, len) in
            [(&rest_tx, 1, 100_000), (&rest_tx, 2, 100_000), (&first_tx, 3, 10), (&first_tx, 4, 10)]
        {
            let (frame, cost) = frame(fill, len);
            tx.push(frame, cost).await.unwrap();
        }
        let (near, far) = tokio::io::duplex(1_024);
        let mut far = FrameIo::new(Box::new(far), frame::FRAME_BYTES_MAX);
        let (counters, mut sink) = (Arc::default(), Ignore);
        let running = run(
            FrameIo::new(Box::new(near), frame::FRAME_BYTES_MAX),
            Outbox { first, rest: Some(rest) },
            &tuning,
            &counters,
            &mut sink,
        );
        let reading = async {
            let mut order = Vec::new();
            while order.len() < 4 {
                let frame = far.read().await.unwrap();
                if frame.kind == FrameKind::Request {
                    order.push(frame.body[0]);
                }
            }
            order
        };
        let order = tokio::select! {
            order = reading => order,
            reason = running => panic!("{reason}"),
        };
        assert_eq!(order, [3, 4, 1, 2]);
        drop((first_tx, rest_tx));
    }

    #[test]
    fn ping_body_must_be_exactly_eight_bytes() {
        assert_eq!(stamp(&[0, 0, 0, 0, 0, 0, 1, 0], "ping"), Ok(256));
        for body in [&[][..], &[1; 7], &[1; 9]] {
            assert_eq!(stamp(body, "ping"), Err(FrameError::Body { kind: "ping" }));
        }
    }
}
