//! Pipes: byte streams of many clients over one wire, in both directions.
//!
//! Flow control is per pipe: each side buffers up to [`WINDOW`] bytes and returns credit as they
//! are read. So a slow reader blocks only its own pipe, and the data queued for the wire is bounded
//! by the number of pipes. All pipes close when the wire closes.

use std::{
    collections::{HashMap, VecDeque},
    io,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::{io::ReadBuf, sync::mpsc};

use crate::frame::FrameError;
use crate::wire::{WireInbound, WireSession, WireTx};

/// Maximum number of unread bytes of a pipe in one direction.
const WINDOW: usize = 64 * 1024;
/// The reader returns flow-control credit in steps of half a window, so that the writer can use the
/// other half meanwhile.
const CREDIT_STEP: usize = WINDOW / 2;
/// Data and control messages of all pipes are batched into one frame up to about this size.
const FRAME_BYTES: usize = 64 * 1024;
const PIECES_AT_ONCE: usize = 1_024;

const OPEN: u8 = 1;
const BYTES: u8 = 2;
const CREDIT: u8 = 3;
const END: u8 = 4;

/// One data or control message for a pipe, which is one client's byte stream within a wire: `u8
/// kind | u32 pipe | u32 length | body`.
struct Piece {
    kind: u8,
    pipe: u32,
    body: Bytes,
}

impl Piece {
    fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.kind);
        out.put_u32(self.pipe);
        // A body always fits into a frame, so the length never saturates.
        out.put_u32(u32::try_from(self.body.len()).unwrap_or(u32::MAX));
        out.put_slice(&self.body);
    }

    fn decode(frame: &mut Bytes) -> Result<Self, FrameError> {
        let bad = |_| FrameError::Body { kind: "pipe" };
        let (kind, pipe) = (frame.try_get_u8().map_err(bad)?, frame.try_get_u32().map_err(bad)?);
        let length = frame.try_get_u32().map_err(bad)? as usize;
        if length > frame.len() {
            return Err(FrameError::Body { kind: "pipe" });
        }
        Ok(Self { kind, pipe, body: frame.split_to(length) })
    }
}

/// The state of the local end of a pipe, shared with the wire's task.
#[derive(Default)]
struct End {
    unread: VecDeque<Bytes>,
    /// Bytes that were read but not yet returned to the writer as credit.
    read: usize,
    /// Send credit: how many more bytes the other side can buffer.
    credit: usize,
    /// Total bytes received.
    received: u64,
    /// Number of progress reports received; see [`Pipe::report_progress`].
    reports: u64,
    /// The pipe is closed: no more data arrives, and writes fail.
    is_closed: bool,
    /// The other end was closed after [`Pipe::redirect`].
    is_redirected: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl End {
    fn close(&mut self) {
        self.is_closed = true;
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }
}

type SharedEnd = Arc<Mutex<End>>;

struct Shared {
    /// The local ends of the open pipes, by pipe number. `None` once the wire has ended.
    ends: Mutex<Option<HashMap<u32, SharedEnd>>>,
    /// The outgoing data and control messages of all pipes. The queue is bounded by the pipes'
    /// flow-control credit and, for `OPEN` messages, by the number of clients that may be
    /// connecting.
    out: mpsc::UnboundedSender<Piece>,
    next: AtomicU32,
}

impl Shared {
    fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<Piece>) {
        let (out, pieces) = mpsc::unbounded_channel();
        let ends = Mutex::new(Some(HashMap::new()));
        (Arc::new(Self { ends, out, next: AtomicU32::new(1) }), pieces)
    }

    fn add(self: &Arc<Self>, pipe: u32) -> Option<Pipe> {
        let end = Arc::new(Mutex::new(End { credit: WINDOW, ..End::default() }));
        self.ends.lock().as_mut()?.insert(pipe, Arc::clone(&end));
        Some(Pipe { pipe, end, shared: Arc::clone(self) })
    }

    /// Queues a data or control message of a pipe for the wire. If the wire has ended, the message
    /// is dropped; the pipe is then closed too.
    fn send_piece(&self, kind: u8, pipe: u32, body: Bytes) {
        drop(self.out.send(Piece { kind, pipe, body }));
    }

    /// Handles an incoming frame and passes new pipes to `opened`. Pieces for a pipe that is
    /// already closed here are ignored.
    fn take(
        self: &Arc<Self>,
        mut frame: Bytes,
        mut opened: impl FnMut(Bytes, Pipe),
    ) -> Result<(), FrameError> {
        while !frame.is_empty() {
            let Piece { kind, pipe, body } = Piece::decode(&mut frame)?;
            if kind == OPEN {
                if let Some(new) = self.add(pipe) {
                    opened(body, new);
                }
                continue;
            }
            let mut ends = self.ends.lock();
            let Some(ends) = ends.as_mut() else { return Ok(()) };
            let end = if kind == END { ends.remove(&pipe) } else { ends.get(&pipe).cloned() };
            let Some(end) = end else { continue };
            let mut end = end.lock();
            match kind {
                BYTES => {
                    end.received += body.len() as u64;
                    end.unread.push_back(body);
                    end.reader.take().into_iter().for_each(Waker::wake);
                }
                CREDIT => {
                    let credit = body.as_ref().try_into().map(u32::from_be_bytes);
                    let credit = credit.map_err(|_| FrameError::Body { kind: "pipe" })?;
                    end.credit += credit as usize;
                    end.reports += u64::from(credit == 0);
                    end.writer.take().into_iter().for_each(Waker::wake);
                }
                END => {
                    end.is_redirected = !body.is_empty();
                    end.close();
                }
                _ => return Err(FrameError::Body { kind: "pipe" }),
            }
        }
        Ok(())
    }
}

/// Closes all pipes when the wire's task ends for any reason.
struct Closing(Arc<Shared>);

impl Drop for Closing {
    fn drop(&mut self) {
        let ends = self.0.ends.lock().take();
        ends.into_iter().flatten().for_each(|(_, end)| end.lock().close());
    }
}

/// One end of a byte stream to another node. Dropping it closes the stream; the other side can
/// still read the bytes written before.
#[derive(derive_more::Debug)]
#[debug("Pipe({pipe})")]
pub struct Pipe {
    pipe: u32,
    end: SharedEnd,
    shared: Arc<Shared>,
}

impl Pipe {
    /// Reads the bytes that have arrived. Reading zero bytes means end of stream.
    pub fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<()> {
        let mut end = self.end.lock();
        let before = into.filled().len();
        while let Some(first) = end.unread.front_mut()
            && into.remaining() > 0
        {
            into.put_slice(&first.split_to(first.len().min(into.remaining())));
            if first.is_empty() {
                end.unread.pop_front();
            }
        }
        let read = into.filled().len() - before;
        if read == 0 && !end.is_closed {
            end.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        end.read += read;
        if end.read >= CREDIT_STEP && !end.is_closed {
            let read = u32::try_from(std::mem::take(&mut end.read)).unwrap_or(u32::MAX);
            drop(end);
            self.shared.send_piece(CREDIT, self.pipe, Bytes::copy_from_slice(&read.to_be_bytes()));
        }
        Poll::Ready(())
    }

    /// Waits until something can be written.
    ///
    /// # Errors
    /// The stream has ended.
    pub fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut end = self.end.lock();
        if end.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if end.credit > 0 {
            return Poll::Ready(Ok(()));
        }
        end.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Writes as many bytes as the credit allows, and returns that number.
    ///
    /// # Errors
    /// The stream has ended.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut end = self.end.lock();
        if end.is_closed {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let fits = bytes.get(..end.credit.min(bytes.len())).unwrap_or_default();
        end.credit -= fits.len();
        drop(end);
        if !fits.is_empty() {
            self.shared.send_piece(BYTES, self.pipe, Bytes::copy_from_slice(fits));
        }
        Ok(fits.len())
    }

    /// Reports to the other side that the client connection behind this end is making progress. The
    /// report is encoded as a credit of zero bytes.
    pub fn report_progress(&self) {
        self.shared.send_piece(CREDIT, self.pipe, Bytes::from_static(&[0; 4]));
    }

    /// Closes the stream, and tells the other side that the client was asked to connect elsewhere.
    /// That is encoded as a body of `END`.
    pub fn redirect(&self) {
        self.close(Bytes::from_static(&[1]));
    }

    pub fn is_redirected(&self) -> bool {
        self.end.lock().is_redirected
    }

    fn close(&self, body: Bytes) {
        let known = self.shared.ends.lock().as_mut().and_then(|ends| ends.remove(&self.pipe));
        // Send `END` only if the pipe was still registered; otherwise it is closed already.
        if known.is_some() {
            self.shared.send_piece(END, self.pipe, body);
        }
    }

    /// The bytes that have arrived so far, read or not, and the number of progress reports.
    pub fn arrivals(&self) -> (u64, u64) {
        let end = self.end.lock();
        (end.received, end.reports)
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.close(Bytes::new());
    }
}

/// The side of a wire that opens pipes (per-client byte streams) over it.
#[derive(Clone, derive_more::Debug)]
#[debug("Pipes")]
pub struct Pipes(Arc<Shared>);

impl Pipes {
    /// Multiplexes pipes over a wire. The caller must run the returned future, which ends with the
    /// wire.
    pub fn over(mut session: WireSession) -> (Self, impl Future<Output = ()> + Send) {
        let (shared, pieces) = Shared::new();
        let (pipes, watched) = (Self(Arc::clone(&shared)), Arc::clone(&shared));
        // A pipe cannot move to another wire, so a better path must not close it.
        session.keep_path_while(move || watched.ends.lock().iter().any(|ends| !ends.is_empty()));
        let run = async move {
            let closing = Closing(shared);
            let tx = session.tx().clone();
            let reading = async {
                while let Ok(ack) = session.ack().await {
                    if let Err(error) = closing.0.take(ack.body, |_, _| {}) {
                        return tracing::error!(%error, "a peer's pipes cannot be read");
                    }
                }
            };
            tokio::select! {
                () = reading => {}
                () = write(pieces, tx) => {}
            }
        };
        (pipes, run)
    }

    /// Opens a pipe and sends `handshake` to the other side with it. Returns `None` if the wire has
    /// ended.
    pub fn open(&self, handshake: Bytes) -> Option<Pipe> {
        let pipe = self.0.add(self.0.next.fetch_add(1, Relaxed))?;
        self.0.send_piece(OPEN, pipe.pipe, handshake);
        Some(pipe)
    }
}

/// Accepts a peer's pipes until the wire ends. `opened` must not block.
pub async fn serve_pipes(mut wire: WireInbound, mut opened: impl FnMut(Bytes, Pipe) + Send) {
    let (shared, pieces) = Shared::new();
    let closing = Closing(shared);
    let acker = wire.acker().clone();
    let reading = async {
        while let Some(frame) = wire.recv().await {
            if let Err(error) = closing.0.take(frame.body, &mut opened) {
                return tracing::error!(%error, "a peer's pipes cannot be read");
            }
        }
    };
    tokio::select! {
        () = reading => {}
        () = write(pieces, acker) => {}
    }
}

/// Writes the outgoing data and control messages of all pipes, batching many into one frame.
async fn write(mut pieces: mpsc::UnboundedReceiver<Piece>, wire: WireTx) {
    let mut waiting = Vec::new();
    let mut frame = BytesMut::new();
    while pieces.recv_many(&mut waiting, PIECES_AT_ONCE).await > 0 {
        let mut waiting = waiting.drain(..).peekable();
        while let Some(piece) = waiting.next() {
            piece.encode(&mut frame);
            let next = waiting.peek().map_or(FRAME_BYTES, |next| next.body.len());
            if frame.len() + next < FRAME_BYTES {
                continue;
            }
            if let Err(error) = wire.send(0, frame.split().freeze()).await {
                return tracing::debug!(%error, "pipes have ended");
            }
        }
    }
}
