//! Runs a connection after its handshake: batched writes, incoming frames, pings and closing.

mod duplex;
mod reader;
mod socket;
mod writer;

use std::{io, os::fd::AsFd, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    runtime::Handle,
    sync::mpsc,
    time::Instant,
};

pub(crate) use self::reader::{FrameSink, Reader};
pub(crate) use self::socket::{Output, Socket};
pub(crate) use self::writer::{FrameSource, Outbox, Writer};
use crate::counters::Counters;
use crate::frame::{self, Frame, FrameDecoder, FrameError, FrameKind};
use crate::task::AbortOnDrop;
use crate::tuning::PortTuning;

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

impl Io for Box<dyn spanmq_host::Connection> {
    fn socket(&mut self) -> Option<&mut TcpStream> {
        None
    }
}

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

impl AbortOnDrop<CloseReason> {
    /// Waits for a connection that runs in a task of its own, and passes on its panic.
    pub(crate) async fn or_stopped(mut self) -> CloseReason {
        match (&mut self.0).await {
            Ok(reason) => reason,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => CloseReason::Local("this node is stopping"),
        }
    }
}

impl FrameIo {
    pub(crate) fn new(io: Box<dyn Io>, length_max: u32) -> Self {
        Self { io, decoder: FrameDecoder::new(length_max) }
    }

    /// Moves the socket to `runtime`, whose threads then wait for it. If that fails, for example for
    /// lack of file descriptors, the socket still works, with more wake-ups between threads.
    pub(crate) fn moved_to(mut self, runtime: &Handle) -> Self {
        let _entered = runtime.enter();
        if let Some(socket) = self.io.socket() {
            // Register a duplicate of the socket and swap it in, because the original cannot be
            // moved out of the TLS stream.
            let duplicate = socket.as_fd().try_clone_to_owned();
            match duplicate.and_then(|it| TcpStream::from_std(it.into())) {
                Ok(moved) => *socket = moved,
                Err(error) => {
                    tracing::debug!(%error, "a socket stays on the runtime that opened it")
                }
            }
        }
        self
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

/// Splits a connection whose handshake is complete into its halves, which may run on different
/// threads. The connection closes when both are dropped.
pub(crate) fn split(
    FrameIo { io, mut decoder }: FrameIo,
    tuning: &PortTuning,
    counters: &Arc<Counters>,
) -> (Reader, Writer) {
    decoder.set_length_max(tuning.frame_bytes_max);
    let (socket, epoch, counters) = (Socket::new(io), Instant::now(), Arc::clone(counters));
    let (pings, pongs) = mpsc::channel(PONGS_MAX);
    let writer =
        Writer { socket: Arc::clone(&socket), pongs, epoch, ping_every: tuning.ping_every };
    (Reader { socket, decoder, pings, epoch, dead_after: tuning.dead_after, counters }, writer)
}

/// Runs a connection until it ends. Dropping the future closes it.
pub(crate) async fn run(
    io: FrameIo,
    outbox: Outbox,
    tuning: &PortTuning,
    counters: &Arc<Counters>,
    sink: &mut impl FrameSink,
) -> CloseReason {
    let (reader, writer) = split(io, tuning, counters);
    tokio::select! {
        reason = reader.run(sink) => reason,
        reason = writer.run(outbox) => reason,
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
            Outbox::new(first, rest),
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
}
