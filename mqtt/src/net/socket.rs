//! TCP under ntex-io, with a close that the peer can read; and connections that another node relays here.
//!
//! A socket that is closed while input waits in it makes the system answer with RST, and RST throws
//! away what the peer has not read yet: the DISCONNECT or CONNACK that says why. So the write half
//! is shut first, then what still comes is read and thrown away, for a bounded time and a bounded
//! number of bytes, until the peer closes too. TLS and WebSocket sit above, their farewells are
//! part of the output.
//!
//! Our own stream type, as that of ntex-net keeps its socket to itself.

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

use ntex_bytes::{BytePageSize, BytePages, BytesMut};
use ntex_io::{Handle, Io, IoConfig, IoContext, IoStream, IoTaskStatus, Readiness};
use ntex_service::cfg::SharedCfg;
use ntex_util::time::Seconds;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::bypass::Bypass;
use super::progress::Traffic;
use crate::config::{ListenerConfig, Transport};
use crate::metrics::Metrics;
use crate::ports::Pipe;

/// Silence after which TCP itself asks whether the peer is still there (L5): for clients without
/// keep-alive.
const TCP_KEEP_ALIVE: Duration = Duration::from_secs(60);
/// How long a closed connection may take to read what we said last.
const LINGER_TIME: Duration = Duration::from_secs(2);
/// How much of its input is thrown away meanwhile.
const LINGER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Closed connections that are waited for; they hold descriptors that no limit of connections
/// counts, of which 256 are spared (L4). Further ones are closed at once, and counted.
const LINGERING_MAX: usize = 128;
/// Pieces of output handed over in one call.
const WRITE_PIECES: usize = 64;
/// A read this short gets a buffer of its own size. Those of the library have
/// [`READ_BYTES`]: thousands of clients that each say a little would take them all, and cold ones.
const SHORT_READ_BYTES: usize = 1_000;
/// So much of one packet in the buffer shows that a client sends large ones.
const LARGE_PACKET_BYTES: usize = 4 * 1024;
/// Bytes read at once from such a client.
const LARGE_READ_BYTES: usize = 128 * 1024;

thread_local! {
    /// Where all sockets of a thread read into; what came is copied to its connection.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Connections that are closed but for the peer's end. Shared by all listeners.
#[derive(Debug, Default)]
pub(crate) struct Lingering(AtomicUsize);

/// Where the bytes of a client come from.
enum Stream {
    Tcp(TcpStream),
    /// None once we have ended it.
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

/// A socket on its way into ntex-io.
struct Socket {
    state: Rc<SocketState>,
    lingering: Arc<Lingering>,
    metrics: Arc<Metrics>,
}

/// What the task of a socket and its handle share.
pub(crate) struct SocketState {
    /// Borrowed for single calls only: reading wants it whole.
    stream: RefCell<Stream>,
    /// The peer has closed or an error came: nobody reads what we say.
    gone: Cell<bool>,
    /// The last read was long, so a large packet may be under way.
    read_much: Cell<bool>,
    /// Bytes that the stream has taken.
    written: Cell<u64>,
    pub(super) bypass: Bypass,
}

/// Binds a listener. Accepted sockets inherit its options, which saves three system calls for each.
///
/// # Errors
/// The system's.
pub(crate) fn listen(config: &ListenerConfig) -> io::Result<net::TcpListener> {
    let domain = socket2::Domain::for_address(config.bind);
    let socket = socket2::Socket::new(domain, socket2::Type::STREAM, Some(socket2::Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_tcp_nodelay(config.nodelay)?;
    socket.set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(TCP_KEEP_ALIVE))?;
    socket.bind(&config.bind.into())?;
    // The standard library takes 128, and a fleet that reconnects at once would wait to repeat its SYNs.
    socket.listen(i32::try_from(config.backlog).unwrap_or(i32::MAX))?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// Puts an accepted, non-blocking socket under ntex-io.
///
/// # Errors
/// The system's, when the socket is dead already.
pub(super) fn open(
    stream: net::TcpStream,
    config: SharedCfg,
    lingering: Arc<Lingering>,
    metrics: Arc<Metrics>,
) -> io::Result<(Io, Rc<SocketState>)> {
    let state = SocketState::new(Stream::Tcp(TcpStream::from_std(stream)?));
    Ok((Io::new(Socket { state: state.clone(), lingering, metrics }, config), state))
}

/// The same for a connection that another node relays here; that one lets the client read to the end.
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
        // One task for both directions: a second one would be a twentieth of an idle connection.
        tokio::task::spawn_local(async move {
            let mut is_reading = true;
            poll_fn(|cx| {
                let written = shared.poll_writing(&context, cx);
                is_reading = is_reading && shared.poll_reading(&context, cx).is_pending();
                written
            })
            .await;
            // The connection's buffers go now; only the socket stays.
            drop(context);
            Box::pin(linger(&shared, &self.lingering, &self.metrics)).await;
        });
        Box::new(direct)
    }
}

/// Writes at once when the output is handed over, without waking the socket's task.
struct Direct(Rc<SocketState>);

impl Handle for Direct {
    fn write(&self, context: &IoContext) {
        self.0.send(context);
    }

    fn notify(&self, _: &IoContext) {}
}

impl SocketState {
    fn new(stream: Stream) -> Rc<Self> {
        let (gone, read_much, written, bypass) = Default::default();
        Rc::new(Self { stream: RefCell::new(stream), gone, read_much, written, bypass })
    }

    pub(super) fn try_write(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let count = self.stream.borrow_mut().try_write(pieces)?;
        self.written.set(self.written.get() + count as u64);
        Ok(count)
    }

    /// Costs a system call. Where the system has no counters, bytes that it took count as acknowledged.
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

    /// Reads until the connection ends.
    fn poll_reading(&self, context: &IoContext, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match ready!(context.poll_read_ready(cx)) {
                Readiness::Ready => {}
                Readiness::Shutdown | Readiness::Terminate => return Poll::Ready(()),
            }
            match ready!(self.receive(context, cx)) {
                IoTaskStatus::Io => {}
                // Woken when the buffer has been read, also while the connection closes, when
                // `context` would let us read on and on.
                IoTaskStatus::Pause => return Poll::Pending,
                IoTaskStatus::Stop => return Poll::Ready(()),
            }
        }
    }

    /// One read from the socket. After a read that did not fill the buffer, the runtime knows that
    /// there is nothing more, and the next one waits without asking the system.
    fn receive(&self, context: &IoContext, cx: &mut Context<'_>) -> Poll<IoTaskStatus> {
        if self.read_much.get()
            && !self.bypass.is_on.get()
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
        let (count, came) = (into.filled().len(), self.bypass.offer(into.filled()));
        if came.is_empty() && count > 0 {
            SCRATCH.set(scratch);
            if count < READ_BYTES {
                return Poll::Ready(IoTaskStatus::Io);
            }
            // There may be more, but the tick ends first, and other clients have their turn.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.read_much.set(count >= READ_BYTES);
        let result = read.map(|()| came.len());
        let buf = if came.len() <= SHORT_READ_BYTES {
            BytesMut::copy_from_slice(came)
        } else {
            let mut buf = context.get_read_buf();
            buf.extend_from_slice(came);
            buf
        };
        SCRATCH.set(scratch);
        Poll::Ready(self.received(context, buf, result))
    }

    /// Reads on in a large packet, straight into its buffer. None: no such packet is under way.
    fn receive_large(
        &self,
        context: &IoContext,
        cx: &mut Context<'_>,
    ) -> Option<Poll<IoTaskStatus>> {
        let mut buf = context.get_read_buf();
        let read = match &mut *self.stream.borrow_mut() {
            Stream::Tcp(stream) if buf.len() >= LARGE_PACKET_BYTES => {
                Some(match stream.poll_read_ready(cx) {
                    Poll::Pending => Poll::Pending,
                    Poll::Ready(_) => {
                        buf.reserve(LARGE_READ_BYTES);
                        pin!(stream.read_buf(&mut bytes::BufMut::limit(&mut buf, LARGE_READ_BYTES)))
                            .poll(cx)
                    }
                })
            }
            _ => None,
        };
        if let Some(Poll::Ready(result)) = read {
            self.read_much.set(result.as_ref().is_ok_and(|count| *count >= READ_BYTES));
            return Some(Poll::Ready(self.received(context, buf, result)));
        }
        // This only puts the buffer back.
        context.update_read_status(buf, Ok(0));
        read.map(|_| Poll::Pending)
    }

    fn received(
        &self,
        context: &IoContext,
        buf: BytesMut,
        result: io::Result<usize>,
    ) -> IoTaskStatus {
        match result {
            Ok(0) => {
                self.gone.set(true);
                context.stop(None);
            }
            Ok(_) => {}
            Err(_) => self.gone.set(true),
        }
        context.update_read_status(buf, result)
    }

    /// Writes until the connection has ended and its last output is written, or it was cut off.
    fn poll_writing(&self, context: &IoContext, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match ready!(context.poll_write_ready(cx)) {
                Readiness::Ready => {}
                Readiness::Shutdown | Readiness::Terminate => return Poll::Ready(()),
            }
            if let Err(error) = ready!(self.stream.borrow_mut().poll_write_ready(cx)) {
                self.gone.set(true);
                context.stop(Some(error));
                return Poll::Ready(());
            }
            match self.send(context) {
                IoTaskStatus::Io | IoTaskStatus::Pause => {}
                IoTaskStatus::Stop => return Poll::Ready(()),
            }
        }
    }

    /// One write to the socket.
    fn send(&self, context: &IoContext) -> IoTaskStatus {
        let result = context.with_write_buf(|output| {
            let mut pieces = [IoSlice::new(&[]); WRITE_PIECES];
            let mut count = 0;
            for (piece, bytes) in pieces.iter_mut().zip(output.iter()) {
                *piece = IoSlice::new(bytes);
                count += 1;
            }
            if count == 0 {
                return Ok(false);
            }
            match self.try_write(pieces.get(..count).unwrap_or_default()) {
                Ok(0) => Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    output.advance_to(written);
                    give_page_back(output);
                    Ok(true)
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
                Err(error) => Err(error),
            }
        });
        if result.is_err() {
            self.gone.set(true);
        }
        context.update_write_status(result)
    }
}

/// An output that has left keeps no page: the next connection that writes gets it while it is warm,
/// and one that is silent holds no memory for what it may say.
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

/// Ends our half and waits for the peer's end, unless there is nobody any more.
async fn linger(shared: &SocketState, lingering: &Lingering, metrics: &Metrics) {
    let shut = match &mut *shared.stream.borrow_mut() {
        _ if shared.gone.get() => return,
        Stream::Tcp(stream) => socket2::SockRef::from(&*stream).shutdown(Shutdown::Write).is_ok(),
        Stream::Relayed(pipe) => return drop(pipe.take()),
    };
    if lingering.0.fetch_add(1, Ordering::Relaxed) < LINGERING_MAX {
        if shut {
            // Whoever is not done by then has had its time.
            let _ = timeout(LINGER_TIME, throw_away(&shared.stream)).await;
        }
    } else {
        metrics.closed_unread.inc();
    }
    lingering.0.fetch_sub(1, Ordering::Relaxed);
}

/// Reads what comes until the peer closes, or sends too much.
async fn throw_away(stream: &RefCell<Stream>) {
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

/// Bytes read at once.
pub(crate) const READ_BYTES: usize = 16 * 1024;

/// The least output at which a connection pauses, however low its limit is.
const WRITE_HIGH_BYTES_MIN: usize = 4 * 1024;

/// Output pages that a worker keeps for the next to write: as many connections as one tick may answer.
const PAGES_KEPT: usize = 1_024;

/// Settings of the library's buffers. Its own time-outs stay off: the connection's task has them.
pub(crate) fn io_config(transport: &Transport, output_bytes_max: u64) -> SharedCfg {
    // Above this mark a connection is neither pumped nor read (L9). The rest of the limit is room for the
    // last pump and for output that waits for the store.
    let write_high = usize::try_from(output_bytes_max / 4).unwrap_or(usize::MAX);
    let io = IoConfig::new()
        .set_read_buf(READ_BYTES, 1_024, 64)
        .set_write_buf(write_high.max(WRITE_HIGH_BYTES_MIN), 1_024, 16)
        .set_write_page_size(page_size(transport))
        .set_disconnect_timeout(Seconds(2));
    SharedCfg::new("mqtt").add(io).into()
}

/// Most writes are short. But what TLS is given at once is one record, and each of them costs.
fn page_size(transport: &Transport) -> BytePageSize {
    match transport {
        Transport::Tcp | Transport::Ws(_) => BytePageSize::Size4,
        Transport::Tls(_) | Transport::Wss(..) => BytePageSize::Size16,
    }
}

/// Prepares a worker's thread.
pub(crate) fn keep_pages() {
    for size in [BytePageSize::Size4, BytePageSize::Size16] {
        ntex_bytes::set_page_cache_size(size, PAGES_KEPT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_accepted_socket_has_the_options_of_its_listener() {
        for nodelay in [true, false] {
            let any_port = ([127, 0, 0, 1], 0).into();
            let config = ListenerConfig::new("test", any_port, Transport::Tcp);
            let listener = listen(&ListenerConfig { nodelay, ..config }).unwrap();
            listener.set_nonblocking(false).unwrap();
            let _client = net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let accepted = socket2::Socket::from(listener.accept().unwrap().0);
            assert_eq!(accepted.tcp_nodelay().unwrap(), nodelay);
            assert!(accepted.keepalive().unwrap());
            assert_eq!(accepted.tcp_keepalive_time().unwrap(), TCP_KEEP_ALIVE);
        }
    }
}
