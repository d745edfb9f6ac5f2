//! The ntex-io stream for TCP sockets and relayed connections, with a lingering close.
//!
//! Closing a socket with unread input makes the kernel send RST, which discards data that the
//! client has not read yet, such as the DISCONNECT or CONNACK with the reason. So the write half is
//! shut down first. Further input is then read and discarded, for a bounded time and number of
//! bytes, until the client closes too. The close messages of TLS and WebSocket are ordinary output
//! here.
//!
//! This is a separate stream type because the one in ntex-net does not expose its socket.

mod unsent;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{self, Shutdown};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ntex_bytes::{BytePages, BytesMut};
use ntex_io::{Handle, Io, IoContext, IoStream, IoTaskStatus, Readiness};
use ntex_service::cfg::SharedCfg;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::bypass::Bypass;
use super::progress::Traffic;
use crate::memory::Unsent;
use crate::metrics::Metrics;
use crate::ports::Pipe;

/// How long the client of a closed connection has to read the last output.
const LINGER_TIME: Duration = Duration::from_secs(2);
/// Maximum input that is discarded while a closed connection lingers.
const LINGER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum closed connections that wait for the client's FIN; further ones are closed at once and
/// counted in a metric. No connection limit covers them: they use the 256 reserved descriptors
/// (L4).
const LINGERING_MAX: usize = 128;
/// Maximum number of buffers in one vectored write.
const WRITE_PIECES: usize = 64;
/// Reads up to this size get an exact-size buffer instead of a pooled one of [`READ_BYTES`].
/// Otherwise thousands of clients with small packets would exhaust the pool and miss the CPU cache.
const SHORT_READ_BYTES: usize = 1_000;
/// With this much of one packet buffered, the rest is read directly into the read buffer.
const LARGE_PACKET_BYTES: usize = 4 * 1024;
/// Bytes per read while a large packet is arriving.
const LARGE_READ_BYTES: usize = 256 * 1024;

thread_local! {
    /// Read buffer shared by all sockets of a thread; input is copied from here to its connection.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Number of closed connections that still wait for the client's FIN, across all listeners.
#[derive(Debug, Default)]
pub(crate) struct Lingering(AtomicUsize);

/// A client's byte stream: a TCP socket, or a pipe from the relaying node.
enum Stream {
    Tcp(TcpStream),
    /// The pipe from the node that relays the client; `None` once this node has closed it.
    Relayed(Option<Box<dyn Pipe>>),
}

impl Stream {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, into),
            Self::Relayed(Some(pipe)) => pipe.poll_read(cx, into).map(Ok),
            Self::Relayed(None) => Poll::Ready(Ok(())),
        }
    }

    fn poll_write_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => stream.poll_write_ready(cx),
            Self::Relayed(Some(pipe)) => pipe.poll_room(cx),
            Self::Relayed(None) => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn try_write(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let pipe = match self {
            // `send` is cheaper than `writev`, which passes through the file system layer.
            Self::Tcp(stream) if pieces.len() == 1 => return stream.try_write(&pieces[0]),
            Self::Tcp(stream) => return stream.try_write_vectored(pieces),
            Self::Relayed(pipe) => pipe.as_mut().ok_or(io::ErrorKind::BrokenPipe)?,
        };
        let mut written = 0;
        for piece in pieces {
            let count = pipe.try_write(piece)?;
            written += count;
            if count < piece.len() {
                break;
            }
        }
        if written > 0 { Ok(written) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }
}

/// The `IoStream` implementation that is passed to ntex-io.
struct Socket {
    state: Rc<SocketState>,
    lingering: Arc<Lingering>,
    metrics: Arc<Metrics>,
}

/// State shared by a socket's task and its handle.
pub(crate) struct SocketState {
    /// The client's byte stream. Borrow it only for one call at a time, as reading needs exclusive
    /// access.
    stream: RefCell<Stream>,
    /// The client has closed the connection or an I/O error occurred, so output cannot be
    /// delivered.
    gone: Cell<bool>,
    /// The last read filled the buffer, so a large packet may be arriving.
    read_much: Cell<bool>,
    /// Total bytes written to the stream.
    written: Cell<u64>,
    /// How many of them were acknowledged at the last count.
    acknowledged: Cell<u64>,
    /// For how many scans that number has not changed, although the kernel has more.
    frozen_scans: Cell<u8>,
    unsent: RefCell<Unsent>,
    burst: Cell<Option<Box<unsent::Burst>>>,
    on_drained: Cell<Option<Box<dyn FnOnce()>>>,
    pub(super) bypass: Bypass,
    /// The socket was closed because the client's certificate is revoked.
    pub(crate) is_revoked: Cell<bool>,
}

/// Wraps an accepted, non-blocking socket in an ntex-io stream.
///
/// # Errors
/// The operating system's error if the socket is already broken.
pub(super) fn open(
    stream: net::TcpStream,
    config: SharedCfg,
    lingering: Arc<Lingering>,
    metrics: Arc<Metrics>,
) -> io::Result<(Io, Rc<SocketState>)> {
    let state = SocketState::new(Stream::Tcp(TcpStream::from_std(stream)?));
    Ok((Io::new(Socket { state: state.clone(), lingering, metrics }, config), state))
}

/// Wraps a relayed connection in an ntex-io stream. The relaying node does the lingering close.
pub(crate) fn open_relayed(
    pipe: Box<dyn Pipe>,
    config: SharedCfg,
    metrics: Arc<Metrics>,
) -> (Io, Rc<SocketState>) {
    let state = SocketState::new(Stream::Relayed(Some(pipe)));
    (Io::new(Socket { state: state.clone(), lingering: Arc::default(), metrics }, config), state)
}

impl IoStream for Socket {
    fn start(self, context: IoContext) -> Box<dyn Handle> {
        let shared = self.state;
        let direct = Direct(shared.clone());
        // One task for both directions: a second one would add 5 % to an idle connection's memory.
        tokio::task::spawn_local(async move {
            poll_fn(|cx| match shared.poll_writing(&context, cx) {
                Poll::Ready(()) => Poll::Ready(()),
                Poll::Pending => shared.poll_reading(&context, cx),
            })
            .await;
            // Report the close before lingering, so that the connection's task does not wait for it.
            context.stopped(None);
            // Free the connection's buffers; only the socket is kept while it lingers.
            drop(context);
            Box::pin(linger(&shared, &self.lingering, &self.metrics)).await;
        });
        Box::new(direct)
    }
}

/// A handle that writes output immediately, without waking the socket's task.
struct Direct(Rc<SocketState>);

impl Handle for Direct {
    fn write(&self, context: &IoContext) {
        self.0.send(context);
    }
}

impl SocketState {
    fn new(stream: Stream) -> Rc<Self> {
        let (gone, read_much, written, bypass) = Default::default();
        let (stream, (acknowledged, frozen_scans, unsent, on_drained)) =
            (RefCell::new(stream), Default::default());
        Rc::new(Self {
            stream,
            gone,
            read_much,
            written,
            acknowledged,
            frozen_scans,
            unsent,
            burst: Cell::new(None),
            on_drained,
            bypass,
            is_revoked: Cell::new(false),
        })
    }

    /// Discards output for a client that has closed the connection. Its last input may still be unread,
    /// so only the end of that input ends the connection.
    pub(super) fn try_write(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let count = match self.stream.borrow_mut().try_write(pieces) {
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            Err(_) => {
                self.gone.set(true);
                pieces.iter().map(|piece| piece.len()).sum()
            }
        };
        self.written.set(self.written.get() + count as u64);
        Ok(count)
    }

    /// Whether the node that relays the client has asked it to connect elsewhere.
    pub(crate) fn is_redirected(&self) -> bool {
        matches!(&*self.stream.borrow(), Stream::Relayed(Some(pipe)) if pipe.is_redirected())
    }

    /// Reads the TCP counters (one system call). Without them, written bytes count as acknowledged.
    pub(crate) fn traffic(&self) -> Traffic {
        let written = self.written.get();
        let taken = Traffic { written, acknowledged: written, ..Traffic::default() };
        match &*self.stream.borrow() {
            Stream::Tcp(stream) => {
                spanmq_tcp::counters(stream).filter(|it| it.received > 0).map_or(taken, |it| {
                    Traffic { acknowledged: it.acknowledged, received: it.received, ..taken }
                })
            }
            Stream::Relayed(pipe) => {
                let (received, reports) = pipe.as_ref().map_or((0, 0), |pipe| pipe.arrivals());
                Traffic { received, reports, ..taken }
            }
        }
    }

    /// Asks the kernel about the TCP socket. `None` for a relayed connection.
    pub(crate) fn inspect<T>(&self, ask: impl FnOnce(&TcpStream) -> T) -> Option<T> {
        match &*self.stream.borrow() {
            Stream::Tcp(stream) => Some(ask(stream)),
            Stream::Relayed(_) => None,
        }
    }

    /// Reads until the connection ends.
    fn poll_reading(&self, context: &IoContext, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            // A connection that closes with unsent output would start the timer thread of ntex.
            if spanmq_host::is_simulated() && context.with_write_dst(|output| !output.is_empty()) {
                return Poll::Pending;
            }
            match ready!(context.poll_read_ready(cx)) {
                Readiness::Ready => {}
                Readiness::Close | Readiness::Terminate => return Poll::Ready(()),
            }
            match ready!(self.receive(context, cx)) {
                IoTaskStatus::Io => {}
                // Stop reading until the read buffer has been consumed. Do so even while the
                // connection closes, when `context` would otherwise allow endless reading.
                IoTaskStatus::Pause => return Poll::Pending,
                IoTaskStatus::Stop => return Poll::Ready(()),
            }
        }
    }

    /// Performs one read. After a read that did not fill the buffer, the runtime knows that the
    /// socket is drained, and the next call waits without a system call.
    fn receive(&self, context: &IoContext, cx: &mut Context<'_>) -> Poll<IoTaskStatus> {
        if self.read_much.get()
            && !self.bypass.is_on.get()
            && context.read_buf_size() >= LARGE_PACKET_BYTES
            && let Some(status) = self.receive_large(context, cx)
        {
            return status;
        }
        let mut scratch = take_scratch();
        let mut into = ReadBuf::new(&mut scratch);
        let read = self.stream.borrow_mut().poll_read(cx, &mut into);
        let Poll::Ready(read) = read else {
            SCRATCH.set(scratch);
            return Poll::Pending;
        };
        let (count, input) = (into.filled().len(), self.bypass.offer(into.filled()));
        if input.is_empty() && count > 0 {
            SCRATCH.set(scratch);
            if count < READ_BYTES {
                return Poll::Ready(IoTaskStatus::Io);
            }
            // More input may be ready, but yield so that the tick ends and other clients are
            // served.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.read_much.set(count >= READ_BYTES);
        let result = read.map(|()| input.len());
        let buf = if input.len() <= SHORT_READ_BYTES {
            BytesMut::copy_from_slice(input)
        } else {
            let mut buf = context.take_read_buf();
            buf.extend_from_slice(input);
            buf
        };
        SCRATCH.set(scratch);
        Poll::Ready(self.received(context, buf, result))
    }

    /// Reads more of a large packet directly into the read buffer. `None` for a relayed connection.
    fn receive_large(
        &self,
        context: &IoContext,
        cx: &mut Context<'_>,
    ) -> Option<Poll<IoTaskStatus>> {
        let (buf, read) = {
            let Stream::Tcp(stream) = &mut *self.stream.borrow_mut() else { return None };
            if stream.poll_read_ready(cx).is_pending() {
                return Some(Poll::Pending);
            }
            let mut buf = context.take_read_buf();
            buf.reserve(LARGE_READ_BYTES);
            let mut into = bytes::BufMut::limit(&mut buf, LARGE_READ_BYTES);
            let read = pin!(stream.read_buf(&mut into)).poll(cx);
            (buf, read)
        };
        let Poll::Ready(result) = read else {
            context.release_read_buf(buf, Poll::Pending);
            return Some(Poll::Pending);
        };
        self.read_much.set(result.as_ref().is_ok_and(|count| *count >= READ_BYTES));
        Some(Poll::Ready(self.received(context, buf, result)))
    }

    /// Passes the result of a read to ntex-io. The end of the input ends the connection, which
    /// ntex-io would leave half open. Buffered input stays readable.
    fn received(
        &self,
        context: &IoContext,
        buf: BytesMut,
        result: io::Result<usize>,
    ) -> IoTaskStatus {
        if let Ok(1..) = result {
            return context.release_read_buf(buf, Poll::Ready(result));
        }
        self.gone.set(true);
        // Return the buffer first: a stopped connection would discard its contents.
        context.release_read_buf(buf, Poll::Pending);
        context.stop(result.err());
        IoTaskStatus::Stop
    }

    /// Writes until the connection is closed and its output is flushed, or until it is aborted.
    fn poll_writing(&self, context: &IoContext, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match ready!(context.poll_write_ready(cx)) {
                Readiness::Ready => {}
                Readiness::Close | Readiness::Terminate => return Poll::Ready(()),
            }
            // After an error, the write below discards the output.
            drop(ready!(self.stream.borrow_mut().poll_write_ready(cx)));
            match self.send(context) {
                IoTaskStatus::Io | IoTaskStatus::Pause => {}
                IoTaskStatus::Stop => return Poll::Ready(()),
            }
        }
    }

    /// One write to the socket.
    fn send(&self, context: &IoContext) -> IoTaskStatus {
        let mut is_drained = false;
        let result = context.with_write_dst(|output| {
            let mut pieces = [IoSlice::new(&[]); WRITE_PIECES];
            let mut count = 0;
            for (piece, bytes) in pieces.iter_mut().zip(output.iter()) {
                *piece = IoSlice::new(bytes);
                count += 1;
            }
            if count == 0 {
                return Ok(0);
            }
            match self.try_write(pieces.get(..count).unwrap_or_default()) {
                Ok(0) => Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    output.advance_to(written);
                    give_page_back(output);
                    is_drained = output.is_empty();
                    Ok(written)
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
                Err(error) => Err(error),
            }
        });
        if result.is_err() {
            self.gone.set(true);
        }
        let status = context.update_write_status(result);
        if is_drained {
            self.drained();
            self.on_drained.take().into_iter().for_each(|then| then());
        }
        status
    }
}

/// Returns the page of an empty output buffer to the pool. The next writer gets it while it is
/// still in the CPU cache, and idle connections hold no output memory.
fn give_page_back(output: &mut BytePages) {
    if output.is_empty() {
        BytePages::new(output.page_size()).try_get_current_from(output);
    }
}

/// The thread's read buffer; put back with `SCRATCH.set`.
fn take_scratch() -> Vec<u8> {
    let mut scratch = SCRATCH.take();
    scratch.resize(READ_BYTES, 0);
    scratch
}

/// Shuts down the write half and waits for the client to close, unless it is already gone.
async fn linger(shared: &SocketState, lingering: &Lingering, metrics: &Metrics) {
    let shut = match &mut *shared.stream.borrow_mut() {
        _ if shared.gone.get() => return,
        Stream::Tcp(stream) => socket2::SockRef::from(&*stream).shutdown(Shutdown::Write).is_ok(),
        Stream::Relayed(pipe) => return drop(pipe.take_if(|it| !it.is_redirected())),
    };
    if lingering.0.fetch_add(1, Ordering::Relaxed) < LINGERING_MAX {
        if shut {
            // After the timeout, the socket is closed anyway.
            let _ = timeout(LINGER_TIME, discard_input(&shared.stream)).await;
        }
    } else {
        metrics.closed_unread.inc();
    }
    lingering.0.fetch_sub(1, Ordering::Relaxed);
}

/// Reads and discards input until the client closes or the byte limit is reached.
async fn discard_input(stream: &RefCell<Stream>) {
    let mut left = LINGER_BYTES_MAX;
    while left > 0 {
        let read = poll_fn(|cx| {
            let mut scratch = take_scratch();
            let mut into = ReadBuf::new(&mut scratch);
            let read = stream.borrow_mut().poll_read(cx, &mut into);
            let count = into.filled().len();
            SCRATCH.set(scratch);
            read.map_ok(|()| count)
        });
        match read.await {
            Ok(0) | Err(_) => return,
            Ok(count) => left = left.saturating_sub(count),
        }
    }
}

/// Bytes per ordinary read.
pub(crate) const READ_BYTES: usize = 16 * 1024;
