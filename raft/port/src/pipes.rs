//! Pipes: byte streams of many clients over one wire, in both directions.
//!
//! Each side has room for [`WINDOW`] bytes of a pipe, and gives room back as they are read. So a reader
//! that is slow stops its own pipe and no other, and what waits for the wire is bounded by the number of
//! pipes. All end with the wire.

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
use crate::wire::{WireAcker, WireInbound, WireSession, WireTx};

/// Bytes of a pipe that may be under way in one direction.
const WINDOW: usize = 64 * 1024;
/// Room is given back in portions: the writer always has the other half.
const PORTION: usize = WINDOW / 2;
/// Small pieces share a frame up to about this size.
const FRAME_BYTES: usize = 64 * 1024;
const PIECES_AT_ONCE: usize = 1_024;

const OPEN: u8 = 1;
const BYTES: u8 = 2;
const ROOM: u8 = 3;
const END: u8 = 4;

/// What one side says of one pipe: `u8 kind | u32 pipe | u32 length | body`.
struct Piece {
    kind: u8,
    pipe: u32,
    body: Bytes,
}

impl Piece {
    fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.kind);
        out.put_u32(self.pipe);
        // Bodies fit into frames.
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

/// One side's end of a pipe, as the wire's task sees it.
#[derive(Default)]
struct End {
    came: VecDeque<Bytes>,
    /// Read, and not given back yet.
    read: usize,
    /// What the other side has room for.
    room: usize,
    /// Bytes that have come in all.
    received: u64,
    /// See [`Pipe::report_progress`].
    reports: u64,
    /// Nothing comes any more, and nobody reads what is written.
    is_over: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl End {
    fn over(&mut self) {
        self.is_over = true;
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }
}

type SharedEnd = Arc<Mutex<End>>;

struct Shared {
    /// `None` once the wire has ended.
    ends: Mutex<Option<HashMap<u32, SharedEnd>>>,
    /// Bounded by the room of all pipes and, for greetings, by the clients that may be on their way in.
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
        let end = Arc::new(Mutex::new(End { room: WINDOW, ..End::default() }));
        self.ends.lock().as_mut()?.insert(pipe, Arc::clone(&end));
        Some(Pipe { pipe, end, shared: Arc::clone(self) })
    }

    /// Nobody hears it once the wire has ended; the pipe has ended then, too.
    fn say(&self, kind: u8, pipe: u32, body: Bytes) {
        drop(self.out.send(Piece { kind, pipe, body }));
    }

    /// Takes a frame; `opened` gets new pipes. What comes for one that has ended here is late.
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
                    end.came.push_back(body);
                    end.reader.take().into_iter().for_each(Waker::wake);
                }
                ROOM => {
                    let room = body.as_ref().try_into().map(u32::from_be_bytes);
                    let room = room.map_err(|_| FrameError::Body { kind: "pipe" })?;
                    end.room += room as usize;
                    end.reports += u64::from(room == 0);
                    end.writer.take().into_iter().for_each(Waker::wake);
                }
                END => end.over(),
                _ => return Err(FrameError::Body { kind: "pipe" }),
            }
        }
        Ok(())
    }
}

/// Ends all pipes when the wire's task ends, however that happens.
struct Closing(Arc<Shared>);

impl Drop for Closing {
    fn drop(&mut self) {
        let ends = self.0.ends.lock().take();
        ends.into_iter().flatten().for_each(|(_, end)| end.lock().over());
    }
}

/// One end of a byte stream to another node. Dropping it ends the stream; what was written before is
/// still read there.
#[derive(derive_more::Debug)]
#[debug("Pipe({pipe})")]
pub struct Pipe {
    pipe: u32,
    end: SharedEnd,
    shared: Arc<Shared>,
}

impl Pipe {
    /// Reads what has come; nothing at the end.
    pub fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<()> {
        let mut end = self.end.lock();
        let before = into.filled().len();
        while let Some(first) = end.came.front_mut()
            && into.remaining() > 0
        {
            into.put_slice(&first.split_to(first.len().min(into.remaining())));
            if first.is_empty() {
                end.came.pop_front();
            }
        }
        let read = into.filled().len() - before;
        if read == 0 && !end.is_over {
            end.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        end.read += read;
        if end.read >= PORTION && !end.is_over {
            let read = u32::try_from(std::mem::take(&mut end.read)).unwrap_or(u32::MAX);
            drop(end);
            self.shared.say(ROOM, self.pipe, Bytes::copy_from_slice(&read.to_be_bytes()));
        }
        Poll::Ready(())
    }

    /// Waits until something can be written.
    ///
    /// # Errors
    /// The stream has ended.
    pub fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut end = self.end.lock();
        if end.is_over {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if end.room > 0 {
            return Poll::Ready(Ok(()));
        }
        end.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Writes what there is room for; yields how much that is.
    ///
    /// # Errors
    /// The stream has ended.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut end = self.end.lock();
        if end.is_over {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let fits = bytes.get(..end.room.min(bytes.len())).unwrap_or_default();
        end.room -= fits.len();
        drop(end);
        if !fits.is_empty() {
            self.shared.say(BYTES, self.pipe, Bytes::copy_from_slice(fits));
        }
        Ok(fits.len())
    }

    /// Tells the other side that the connection behind this end is moving. The report is room for zero
    /// bytes, which every release accepts.
    pub fn report_progress(&self) {
        self.shared.say(ROOM, self.pipe, Bytes::from_static(&[0; 4]));
    }

    /// The bytes that have arrived so far, read or not, and the number of progress reports.
    pub fn arrivals(&self) -> (u64, u64) {
        let end = self.end.lock();
        (end.received, end.reports)
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        let known = self.shared.ends.lock().as_mut().and_then(|ends| ends.remove(&self.pipe));
        // Otherwise the other side has ended it.
        if known.is_some() {
            self.shared.say(END, self.pipe, Bytes::new());
        }
    }
}

/// The side that opens pipes.
#[derive(Clone, derive_more::Debug)]
#[debug("Pipes")]
pub struct Pipes(Arc<Shared>);

impl Pipes {
    /// Pipes over a wire, and the task that has to run for them; it ends with the wire.
    pub fn over(mut session: WireSession) -> (Self, impl Future<Output = ()> + Send) {
        let (shared, pieces) = Shared::new();
        let pipes = Self(Arc::clone(&shared));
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
                () = write(pieces, Out::Wire(tx)) => {}
            }
        };
        (pipes, run)
    }

    /// Opens a pipe; the other side gets `greeting` with it. `None`: the wire has ended.
    pub fn open(&self, greeting: Bytes) -> Option<Pipe> {
        let pipe = self.0.add(self.0.next.fetch_add(1, Relaxed))?;
        self.0.say(OPEN, pipe.pipe, greeting);
        Some(pipe)
    }
}

/// Takes the pipes of a peer until its wire ends. `opened` must return at once.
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
        () = write(pieces, Out::Ack(acker)) => {}
    }
}

/// The two directions of a wire.
enum Out {
    Wire(WireTx),
    Ack(WireAcker),
}

/// Writes what all pipes say, many pieces in one frame.
async fn write(mut pieces: mpsc::UnboundedReceiver<Piece>, out: Out) {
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
            let body = frame.split().freeze();
            let sent = match &out {
                Out::Wire(tx) => tx.send(0, body).await,
                Out::Ack(acker) => acker.ack(0, body).await,
            };
            if let Err(error) = sent {
                return tracing::debug!(%error, "pipes have ended");
            }
        }
    }
}
