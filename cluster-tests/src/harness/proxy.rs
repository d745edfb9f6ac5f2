//! A fault-injecting TCP proxy for the connections from one process to another (N1–N6). A fault
//! applies to all of its connections at once. The dialing process reaches the target only through
//! the proxy.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::Instant;

/// The size of the chunks that a bandwidth-limited proxy forwards: about one IP packet.
const PACKET_BYTES: usize = 1_500;
const CATCH_UP: Duration = Duration::from_millis(20);
/// The receive buffer size of a [`FaultProxy::line`]. The kernel acknowledges this much data before
/// the proxy has forwarded it.
const LINE_BUFFER_BYTES: u32 = 16 * 1024;

/// The faults that a proxy applies. Requests flow from the dialing process to the target, and
/// replies flow back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Fault {
    /// Bytes towards the target are held back until the fault ends.
    pub hold_requests: bool,
    /// Bytes from the target are held back until the fault ends.
    pub hold_replies: bool,
    /// All open connections are reset, and new ones are reset immediately.
    pub reset: bool,
    /// The delay before each chunk is forwarded, in each direction.
    pub delay: Duration,
    /// The maximum size of a forwarded chunk; 0 = no limit.
    pub slice_bytes: usize,
    /// The bandwidth that all connections share, in each direction; 0 = no limit.
    pub bytes_per_s: u32,
}

impl Fault {
    /// A partition without RST: no bytes pass in either direction, but connections stay open.
    #[must_use]
    pub fn partition() -> Self {
        Self { hold_requests: true, hold_replies: true, ..Self::default() }
    }

    /// Limits the bandwidth to `bytes_per_s`.
    #[must_use]
    pub fn bandwidth(bytes_per_s: u32) -> Self {
        Self { bytes_per_s, ..Self::default() }
    }

    /// Resets all open and new connections until the fault ends.
    #[must_use]
    pub fn reset() -> Self {
        Self { reset: true, ..Self::default() }
    }
}

/// Counters that show whether a fault had any effect.
#[derive(Debug, Default)]
pub struct Effects {
    pub connections: AtomicU64,
    pub resets: AtomicU64,
    pub held_pieces: AtomicU64,
    pub bytes: AtomicU64,
    /// The part of `bytes` that went to the target.
    pub request_bytes: AtomicU64,
    /// The number of chunks that were delayed by the bandwidth limit.
    pub paced_pieces: AtomicU64,
    /// When the rate-limited line is next idle, for each direction (requests, replies).
    free_at: [Mutex<Option<Instant>>; 2],
}

#[derive(Debug, Clone, Copy)]
enum Direction {
    Requests,
    Replies,
}

impl Direction {
    fn is_held(self, fault: &Fault) -> bool {
        match self {
            Self::Requests => fault.hold_requests,
            Self::Replies => fault.hold_replies,
        }
    }
}

impl Effects {
    /// Reserves transmission time for `bytes`, and returns the instant at which the transmission
    /// ends.
    fn reserve(&self, direction: Direction, bytes: usize, bytes_per_s: u32) -> Instant {
        self.paced_pieces.fetch_add(1, Ordering::Relaxed);
        let mut free_at =
            self.free_at[direction as usize].lock().unwrap_or_else(PoisonError::into_inner);
        // Let the transmission start up to `CATCH_UP` in the past, so that a timer that fires late
        // does not reduce the bandwidth.
        let earliest = Instant::now() - CATCH_UP;
        let takes = Duration::from_secs(bytes as u64) / bytes_per_s;
        let end = free_at.map_or(earliest, |at| at.max(earliest)) + takes;
        *free_at.insert(end)
    }
}

/// A running proxy; dropping it closes its listener and its connections.
pub struct FaultProxy {
    address: SocketAddr,
    target: watch::Sender<Option<SocketAddr>>,
    fault: watch::Sender<Fault>,
    pub effects: Arc<Effects>,
    runtime: Option<tokio::runtime::Runtime>,
}

impl FaultProxy {
    /// Listens on a free loopback port and forwards to `target`.
    ///
    /// # Errors
    /// When no port can be bound.
    pub fn start(target: SocketAddr) -> anyhow::Result<Self> {
        let proxy = Self::without_target()?;
        proxy.set_target(target);
        Ok(proxy)
    }

    /// Starts a proxy without a target. It resets every connection until [`FaultProxy::set_target`] is
    /// called.
    ///
    /// # Errors
    /// When no port can be bound.
    pub fn without_target() -> anyhow::Result<Self> {
        Self::listen(false)
    }

    /// Starts a proxy with small socket buffers, like a real slow line, so that senders notice a
    /// bandwidth limit.
    ///
    /// # Errors
    /// When no port can be bound.
    pub fn line(target: SocketAddr) -> anyhow::Result<Self> {
        let proxy = Self::listen(true)?;
        proxy.set_target(target);
        Ok(proxy)
    }

    fn listen(is_line: bool) -> anyhow::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listener = runtime.block_on(async {
            let socket = socket(is_line)?;
            socket.bind(([127, 0, 0, 1], 0).into())?;
            socket.listen(1_024)
        })?;
        let address = listener.local_addr()?;
        let (fault, seen) = watch::channel(Fault::default());
        let effects = Arc::new(Effects::default());
        let (target, target_rx) = watch::channel(None);
        runtime.spawn(accept(listener, is_line, target_rx, seen, effects.clone()));
        Ok(Self { address, target, fault, effects, runtime: Some(runtime) })
    }

    /// Sets the target of new connections.
    pub fn set_target(&self, target: SocketAddr) {
        self.target.send_replace(Some(target));
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the fault for all current and future connections.
    pub fn set(&self, fault: Fault) {
        self.fault.send_replace(fault);
    }

    /// Ends every fault.
    pub fn heal(&self) {
        self.set(Fault::default());
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn socket(is_line: bool) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    if is_line {
        socket.set_recv_buffer_size(LINE_BUFFER_BYTES)?;
    }
    Ok(socket)
}

async fn accept(
    listener: TcpListener,
    is_line: bool,
    target: watch::Receiver<Option<SocketAddr>>,
    fault: watch::Receiver<Fault>,
    effects: Arc<Effects>,
) {
    while let Ok((near, _)) = listener.accept().await {
        effects.connections.fetch_add(1, Ordering::Relaxed);
        let target = *target.borrow();
        tokio::spawn(connection(near, is_line, target, fault.clone(), effects.clone()));
    }
}

async fn connection(
    near: TcpStream,
    is_line: bool,
    target: Option<SocketAddr>,
    fault: watch::Receiver<Fault>,
    effects: Arc<Effects>,
) {
    let _ = near.set_nodelay(true);
    if fault.borrow().reset {
        return reset(&near, &effects);
    }
    let Some(target) = target else { return reset(&near, &effects) };
    let Ok(far) = async { socket(is_line)?.connect(target).await }.await else {
        return reset(&near, &effects);
    };
    let _ = far.set_nodelay(true);
    let (mut near_read, mut near_write) = near.into_split();
    let (mut far_read, mut far_write) = far.into_split();
    let broken = async {
        let mut fault = fault.clone();
        let _ = fault.wait_for(|f| f.reset).await;
    };
    let requests =
        pipe(&mut near_read, &mut far_write, fault.clone(), Direction::Requests, &effects);
    let replies = pipe(&mut far_read, &mut near_write, fault.clone(), Direction::Replies, &effects);
    tokio::select! {
        () = async { tokio::join!(requests, replies); } => {}
        () = broken => {
            reset(near_write.as_ref(), &effects);
            let _ = far_write.as_ref().set_zero_linger();
        }
    }
}

/// Makes the socket send RST instead of FIN when it is closed.
fn reset(near: &TcpStream, effects: &Effects) {
    let _ = near.set_zero_linger();
    effects.resets.fetch_add(1, Ordering::Relaxed);
}

async fn pipe(
    from: &mut OwnedReadHalf,
    to: &mut OwnedWriteHalf,
    mut fault: watch::Receiver<Fault>,
    direction: Direction,
    effects: &Effects,
) {
    let mut buffer = vec![0; 16 * 1024];
    loop {
        // Wait for data before reading the fault, which may change while the connection is idle.
        if from.peek(&mut [0]).await.is_err() {
            break;
        }
        let Fault { slice_bytes, bytes_per_s, .. } = *fault.borrow();
        let limits = [slice_bytes, if bytes_per_s > 0 { PACKET_BYTES } else { 0 }];
        let limit = limits.into_iter().filter(|limit| *limit > 0).fold(buffer.len(), usize::min);
        let Ok(count @ 1..) = from.read(&mut buffer[..limit]).await else { break };
        if bytes_per_s > 0 {
            tokio::time::sleep_until(effects.reserve(direction, count, bytes_per_s)).await;
        }
        let delay = fault.borrow().delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        if direction.is_held(&fault.borrow()) {
            effects.held_pieces.fetch_add(1, Ordering::Relaxed);
        }
        if fault.wait_for(|f| !direction.is_held(f)).await.is_err() {
            break;
        }
        effects.bytes.fetch_add(count as u64, Ordering::Relaxed);
        if matches!(direction, Direction::Requests) {
            effects.request_bytes.fetch_add(count as u64, Ordering::Relaxed);
        }
        if to.write_all(&buffer[..count]).await.is_err() {
            break;
        }
    }
    let _ = to.shutdown().await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpStream as Plain;

    fn echo() -> SocketAddr {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                std::thread::spawn(move || {
                    let mut reader = stream.try_clone().expect("cloned");
                    let _ = std::io::copy(&mut reader, &mut &stream);
                });
            }
        });
        address
    }

    fn round_trip(stream: &mut Plain) -> std::io::Result<[u8; 4]> {
        stream.write_all(b"ping")?;
        let mut answer = [0; 4];
        stream.read_exact(&mut answer)?;
        Ok(answer)
    }

    #[test]
    fn proxy_delivers_bytes_sent_during_a_partition_after_it_heals() {
        let proxy = FaultProxy::start(echo()).expect("started");
        let mut stream = Plain::connect(proxy.address()).expect("connected");
        assert_eq!(&round_trip(&mut stream).expect("passes"), b"ping");
        proxy.set(Fault::partition());
        stream.set_read_timeout(Some(Duration::from_millis(200))).expect("set");
        assert!(round_trip(&mut stream).is_err(), "nothing comes back through a partition");
        proxy.heal();
        stream.set_read_timeout(Some(Duration::from_secs(10))).expect("set");
        let mut answer = [0; 4];
        stream.read_exact(&mut answer).expect("held bytes arrive after healing");
        assert_eq!(&answer, b"ping");
        assert!(proxy.effects.held_pieces.load(Ordering::Relaxed) > 0);
    }

    #[test]
    fn a_reset_ends_open_connections_and_refuses_new_ones() {
        let proxy = FaultProxy::start(echo()).expect("started");
        let mut stream = Plain::connect(proxy.address()).expect("connected");
        assert_eq!(&round_trip(&mut stream).expect("passes"), b"ping");
        proxy.set(Fault::reset());
        stream.set_read_timeout(Some(Duration::from_secs(10))).expect("set");
        let mut rest = [0; 4];
        assert!(!matches!(stream.read(&mut rest), Ok(1..)), "the open connection has ended");
        let again = Plain::connect(proxy.address()).and_then(|mut s| round_trip(&mut s));
        assert!(again.is_err());
    }
}
