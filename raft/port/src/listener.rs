//! The listening socket of the cluster port, or its replacement in a simulation.

use std::io;
use std::net::SocketAddr;

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use spanmq_host::Connection;
use tokio::net::{TcpListener, TcpStream};

use crate::connection::Io;

pub(crate) enum Listener {
    Tcp(TcpListener),
    Simulated(BoxStream<'static, Box<dyn Connection>>, SocketAddr),
}

/// An accepted connection.
pub(crate) enum Arrival {
    Tcp(TcpStream),
    /// Plain text, as with `--dev`.
    Simulated(Box<dyn Io>),
}

impl Listener {
    /// Returns the listener and its address, with the actual port if port 0 was requested.
    pub(crate) async fn bind(address: SocketAddr) -> io::Result<(Self, SocketAddr)> {
        if let Some(simulator) = spanmq_host::simulator() {
            return Ok((Self::Simulated(simulator.listen(address), address), address));
        }
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        Ok((Self::Tcp(listener), address))
    }

    /// The next connection, and where it comes from. Cancel-safe.
    pub(crate) async fn accept(&mut self) -> io::Result<(Arrival, SocketAddr)> {
        match self {
            Self::Tcp(socket) => socket.accept().await.map(|(tcp, from)| (Arrival::Tcp(tcp), from)),
            Self::Simulated(incoming, address) => {
                let stream = incoming.next().await.ok_or(io::ErrorKind::NotConnected)?;
                Ok((Arrival::Simulated(Box::new(stream)), *address))
            }
        }
    }
}
