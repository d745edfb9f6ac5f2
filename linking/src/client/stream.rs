//! The byte stream of one connection, layered as compression, WebSocket, TLS and TCP. Bytes are
//! counted at the socket.
//!
//! Writes never block. A separate task sends everything written in one event loop pass together.

use std::cell::{Cell, RefCell};
use std::io::{self, BufRead as _, Write as _};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Buf as _;
use ntex_bytes::BytesMut;
use rustls::ClientConnection;
use spanmq_compress::Compressor;
use spanmq_link_protocol::line::Traffic;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use tokio::sync::Notify;

use super::failure;
use super::meter::Meter;
use super::websocket::Frames;

const READ_BYTES: usize = 64 * 1024;
/// The connection counts as full when this many bytes are waiting for the socket.
const UNSENT_BYTES_MAX: usize = 64 * 1024;
/// Maximum capacity that the output buffer keeps once it is empty.
const KEPT_BYTES_MAX: usize = 512 * 1024;
/// How long a closed connection may take to deliver its last bytes.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);
/// If more bytes than this are unacknowledged after closing, the connection is reset, so that they
/// do not take bandwidth from the next connection.
const LEFT_BYTES_MAX: u64 = 1_024;

/// A byte stream to the remote. Dropping it closes the connection.
pub(crate) struct Stream(Rc<Socket>);

struct Socket {
    tcp: spanmq_host::Socket,
    layers: RefCell<Layers>,
    /// The kernel's acknowledged-bytes counter at the start. `None` if the kernel does not provide
    /// one.
    acknowledged_before: Option<u64>,
    received: Cell<u64>,
    counted: Arc<Meter>,
    /// How many of the written bytes were already added to the traffic counters in `counted`.
    metered: Cell<u64>,
    has_output: Notify,
    is_closed: Notify,
}

#[derive(Default)]
struct Layers {
    compressor: Option<Compressor>,
    frames: Option<Frames>,
    tls: Option<ClientConnection>,
    /// Output that is not yet compressed, framed or encrypted.
    plain: Vec<u8>,
    unsent: bytes::BytesMut,
    /// Total bytes that the socket has accepted.
    sent: u64,
    /// An input error, which is returned after the bytes that preceded it have been read.
    failure: Option<Reason>,
}

impl Layers {
    /// Compresses, frames and encrypts the pending output. Returns the total bytes written so far.
    fn seal(&mut self) -> u64 {
        let plain = std::mem::take(&mut self.plain);
        let compressor = self.compressor.as_mut().filter(|_| !plain.is_empty());
        let plain =
            compressor.and_then(|it| it.compress(Instant::now(), &[&plain])).unwrap_or(plain);
        let framed = self.frames.as_mut().map(|frames| frames.wrap(&plain)).unwrap_or(plain);
        match &mut self.tls {
            None => self.unsent.extend_from_slice(&framed),
            Some(tls) => {
                // Ignore errors: rustls buffers without limit, and `unsent` is in memory.
                let _ = tls.writer().write_all(&framed);
                let mut out = bytes::BufMut::writer(&mut self.unsent);
                while tls.wants_write() && tls.write_tls(&mut out).is_ok() {}
            }
        }
        self.sent + self.unsent.len() as u64
    }

    fn open(&mut self, mut bytes: &[u8], into: &mut BytesMut) -> Result<(), Reason> {
        let frames = &mut self.frames;
        let mut pass = |plain: &[u8]| match frames {
            Some(frames) => frames.unwrap_into(plain, into),
            None => {
                into.extend_from_slice(plain);
                Ok(())
            }
        };
        let Some(tls) = &mut self.tls else { return pass(bytes) };
        // `read_tls` returns 0 after the remote's close_notify, which ends the loop.
        while !bytes.is_empty() && tls.read_tls(&mut bytes).map_err(|error| lost(&error))? > 0 {
            let processed = tls.process_new_packets();
            let mut reader = tls.reader();
            while let Ok(plain @ [_, ..]) = reader.fill_buf() {
                let count = plain.len();
                pass(plain)?;
                reader.consume(count);
            }
            processed.map_err(|error| failure::tls(&error, tls.is_handshaking()))?;
        }
        Ok(())
    }
}

fn lost(error: &io::Error) -> Reason {
    Reason::with_detail(ReasonWord::ConnectionLost, &error.to_string())
}

impl Stream {
    pub(super) fn new(tcp: spanmq_host::Socket, bytes: Arc<Meter>) -> Self {
        // Read the kernel's count of acknowledged bytes. A kernel that has this counter has already
        // counted the SYN, so treat 0 as unsupported.
        let counted = tcp.tcp().and_then(spanmq_tcp::counters).map(|it| it.acknowledged);
        let socket = Rc::new(Socket {
            acknowledged_before: counted.filter(|bytes| *bytes > 0),
            tcp,
            layers: RefCell::default(),
            received: Cell::new(0),
            counted: bytes,
            metered: Cell::new(0),
            has_output: Notify::new(),
            is_closed: Notify::new(),
        });
        actix::spawn(socket.clone().run());
        Self(socket)
    }

    /// # Errors
    /// Either side rejects the TLS handshake, or the connection is lost.
    pub(super) async fn encrypt(&self, mut tls: ClientConnection) -> Result<(), Reason> {
        tls.set_buffer_limit(None);
        self.0.layers.borrow_mut().tls = Some(tls);
        self.0.has_output.notify_one();
        while self.0.layers.borrow().tls.as_ref().is_some_and(|tls| tls.is_handshaking()) {
            // Read to advance the TLS handshake, and discard any application data: neither an MQTT
            // nor an HTTP server sends any before the client does.
            self.read(&mut BytesMut::new()).await.map_err(|reason| match reason.word {
                ReasonWord::ConnectionLost => Reason::with_detail(
                    ReasonWord::TlsFailed,
                    "the other side closed the connection during the TLS handshake; perhaps its port does not speak TLS",
                ),
                _ => reason,
            })?;
        }
        Ok(())
    }

    pub(super) fn use_frames(&self, frames: Frames) {
        self.0.layers.borrow_mut().frames = Some(frames);
    }

    /// Compresses all subsequent writes, which must consist of whole packets.
    pub(super) fn use_compressor(&self, compressor: Compressor) {
        let mut layers = self.0.layers.borrow_mut();
        layers.seal();
        layers.compressor = Some(compressor);
    }

    /// Queues bytes for sending. A broken connection is reported by `read`, not here.
    pub(crate) fn write(&self, parts: &[&[u8]]) {
        let layers = &mut *self.0.layers.borrow_mut();
        self.0
            .counted
            .sent_uncompressed
            .fetch_add(parts.iter().map(|part| part.len() as u64).sum(), Ordering::Relaxed);
        match layers.tls.is_some() || layers.frames.is_some() || layers.compressor.is_some() {
            true => parts.iter().for_each(|part| layers.plain.extend_from_slice(part)),
            false => parts.iter().for_each(|part| layers.unsent.extend_from_slice(part)),
        }
        self.0.has_output.notify_one();
    }

    /// Waits for input and appends the decoded bytes, possibly none, to `into`. Cancel-safe.
    pub(crate) async fn read(&self, into: &mut BytesMut) -> Result<(), Reason> {
        let Socket { tcp, layers, received, has_output, .. } = &*self.0;
        layers.borrow().failure.clone().map_or(Ok(()), Err)?;
        let bytes = loop {
            tcp.readable().await.map_err(|error| lost(&error))?;
            let mut bytes = Vec::with_capacity(READ_BYTES);
            match tcp.try_read_buf(&mut bytes) {
                Ok(0) => return Err(ReasonWord::ConnectionLost.into()),
                Ok(_) => break bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(lost(&error)),
            }
        };
        received.set(received.get() + bytes.len() as u64);
        for counter in [&self.0.counted.received, &self.0.counted.read] {
            counter.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        let layers = &mut *layers.borrow_mut();
        let before = into.len();
        layers.failure = layers.open(&bytes, into).err();
        // Wake the sending task, because TLS or WebSocket may have queued a reply, such as a pong.
        if layers.tls.is_some() || layers.frames.is_some() {
            has_output.notify_one();
        }
        layers.failure.clone().filter(|_| into.len() == before).map_or(Ok(()), Err)
    }

    /// Adds `bytes`, which arrived uncompressed, to the metric of bytes received after
    /// decompression.
    pub(crate) fn count_as_uncompressed(&self, bytes: usize) {
        self.0.counted.received_uncompressed.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// # Errors
    /// The connection has been reset.
    pub(super) fn peer(&self) -> Result<std::net::SocketAddr, Reason> {
        self.0.tcp.peer_addr().map_err(|error| lost(&error))
    }

    pub(super) fn received(&self) -> u64 {
        self.0.received.get()
    }

    pub(super) fn written(&self) -> u64 {
        self.0.seal(&mut self.0.layers.borrow_mut())
    }

    /// Returns the bytes written, acknowledged by TCP, and received. Costs a system call.
    pub(crate) fn traffic(&self) -> Traffic {
        self.0.traffic()
    }

    /// Whether too much output is waiting for the socket.
    pub(super) fn is_full(&self) -> bool {
        self.0.layers.borrow().unsent.len() >= UNSENT_BYTES_MAX
    }

    /// Closes the connection. Pending output goes to the socket immediately, so that a later
    /// connection does not overtake it.
    pub(super) fn close(&self) {
        let mut layers = self.0.layers.borrow_mut();
        layers.seal();
        layers.tls.iter_mut().for_each(|tls| tls.send_close_notify());
        drop(layers);
        let _ = self.0.send();
        self.0.is_closed.notify_one();
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.close();
    }
}

impl Socket {
    /// Calls [`Layers::seal`] and adds the newly written bytes to the link's traffic counters.
    fn seal(&self, layers: &mut Layers) -> u64 {
        let written = layers.seal();
        self.counted.written.fetch_add(written - self.metered.replace(written), Ordering::Relaxed);
        written
    }

    /// Returns the byte counts. Without kernel support, bytes count as acknowledged as soon as the
    /// socket accepts them.
    fn traffic(&self) -> Traffic {
        let mut layers = self.layers.borrow_mut();
        let counted = self.acknowledged_before.and_then(|before| {
            Some(spanmq_tcp::counters(self.tcp.tcp()?)?.acknowledged.saturating_sub(before))
        });
        let acknowledged = counted.map_or(layers.sent, |counted| counted.min(layers.sent));
        Traffic { written: self.seal(&mut layers), acknowledged, received: self.received.get() }
    }

    /// Writes as much as the socket accepts. Returns whether all output was written.
    fn send(&self) -> io::Result<bool> {
        let layers = &mut *self.layers.borrow_mut();
        self.seal(layers);
        let was_large = layers.unsent.capacity() > KEPT_BYTES_MAX;
        while !layers.unsent.is_empty() {
            match self.tcp.try_write(&layers.unsent) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                written => {
                    let count = written?;
                    layers.unsent.advance(count);
                    layers.sent += count as u64;
                    self.counted.sent.fetch_add(count as u64, Ordering::Relaxed);
                }
            }
        }
        if was_large {
            layers.unsent = bytes::BytesMut::new();
        }
        Ok(true)
    }

    async fn flush(&self) -> io::Result<()> {
        while !self.send()? {
            self.tcp.writable().await?;
        }
        Ok(())
    }

    async fn run(self: Rc<Self>) {
        let writing = async {
            while self.flush().await.is_ok() {
                self.has_output.notified().await;
            }
        };
        tokio::select! {
            () = writing => return,
            () = self.is_closed.notified() => {}
        }
        let _ = tokio::time::timeout(CLOSE_LIMIT, self.finish()).await;
        let Traffic { written, acknowledged, .. } = self.traffic();
        if let Some(tcp) = self.tcp.tcp().filter(|_| written - acknowledged > LEFT_BYTES_MAX) {
            let _ = tcp.set_zero_linger();
        }
    }

    /// Shuts down the write half and reads until EOF, since unread input would turn the close into
    /// a TCP reset.
    async fn finish(&self) -> io::Result<()> {
        self.flush().await?;
        self.tcp.shut_down_output()?;
        let mut discarded = Vec::with_capacity(READ_BYTES);
        loop {
            self.tcp.readable().await?;
            match self.tcp.try_read_buf(&mut discarded) {
                Ok(0) => return Ok(()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => discarded.clear(),
            }
        }
    }
}
