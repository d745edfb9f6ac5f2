//! An outgoing TCP connection that several tasks of one thread share.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use tokio::io::{AsyncReadExt as _, AsyncWrite as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::Connection;

/// A socket of the operating system or of the simulator. Its methods are those of [`TcpStream`].
pub struct Socket(Kind);

enum Kind {
    Tcp(TcpStream),
    Simulated(Box<Simulated>),
}

struct Simulated {
    io: RefCell<Box<dyn Connection>>,
    peer: SocketAddr,
    readable: Arc<Readiness>,
    writable: Arc<Readiness>,
}

/// Is notified unless the last attempt in its direction would still block.
struct Readiness(Notify);

impl Wake for Readiness {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl Readiness {
    fn new() -> Arc<Self> {
        let ready = Self(Notify::new());
        ready.0.notify_one();
        Arc::new(ready)
    }

    fn attempt<T>(
        self: &Arc<Self>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> io::Result<T> {
        let Poll::Ready(result) = poll(&mut Context::from_waker(&Waker::from(self.clone()))) else {
            return Err(io::ErrorKind::WouldBlock.into());
        };
        self.0.notify_one();
        result
    }
}

impl Socket {
    /// Connects to `peer` with `connect`, or through the simulator.
    ///
    /// # Errors
    /// The connection cannot be opened.
    pub async fn dial(
        peer: SocketAddr,
        connect: impl Future<Output = io::Result<TcpStream>>,
    ) -> io::Result<Self> {
        let Some(simulator) = crate::simulator() else {
            return Ok(Self(Kind::Tcp(connect.await?)));
        };
        let io = RefCell::new(simulator.connect(&peer.to_string()).await?);
        let (readable, writable) = (Readiness::new(), Readiness::new());
        Ok(Self(Kind::Simulated(Box::new(Simulated { io, peer, readable, writable }))))
    }

    /// The socket of the operating system, for its options and counters.
    #[must_use]
    pub fn tcp(&self) -> Option<&TcpStream> {
        match &self.0 {
            Kind::Tcp(tcp) => Some(tcp),
            Kind::Simulated(_) => None,
        }
    }

    /// # Errors
    /// The connection has been reset.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Kind::Tcp(tcp) => tcp.peer_addr(),
            Kind::Simulated(it) => Ok(it.peer),
        }
    }

    /// Waits until [`Self::try_read_buf`] may succeed.
    ///
    /// # Errors
    /// The runtime is stopping.
    pub async fn readable(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Tcp(tcp) => tcp.readable().await?,
            Kind::Simulated(it) => it.readable.0.notified().await,
        }
        Ok(())
    }

    /// Waits until [`Self::try_write`] may succeed.
    ///
    /// # Errors
    /// The runtime is stopping.
    pub async fn writable(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Tcp(tcp) => tcp.writable().await?,
            Kind::Simulated(it) => it.writable.0.notified().await,
        }
        Ok(())
    }

    /// # Errors
    /// The connection is broken, or the read would block.
    pub fn try_read_buf(&self, into: &mut Vec<u8>) -> io::Result<usize> {
        match &self.0 {
            Kind::Tcp(tcp) => tcp.try_read_buf(into),
            Kind::Simulated(it) => {
                it.readable.attempt(|cx| pin!(it.io.borrow_mut().read_buf(into)).poll(cx))
            }
        }
    }

    /// # Errors
    /// The connection is broken, or the write would block.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Kind::Tcp(tcp) => tcp.try_write(bytes),
            Kind::Simulated(it) => {
                it.writable.attempt(|cx| Pin::new(&mut *it.io.borrow_mut()).poll_write(cx, bytes))
            }
        }
    }

    /// Ends the output, and keeps the input open.
    ///
    /// # Errors
    /// The connection is broken.
    pub fn shut_down_output(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Tcp(tcp) => socket2::SockRef::from(tcp).shutdown(std::net::Shutdown::Write),
            Kind::Simulated(it) => {
                it.writable.attempt(|cx| Pin::new(&mut *it.io.borrow_mut()).poll_shutdown(cx))
            }
        }
    }
}
