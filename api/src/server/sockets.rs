//! The API's listening sockets. They can outlive a server, so that the next server keeps the same
//! ports.

use std::io;
use std::net::{SocketAddr, TcpListener};

use tokio::net::TcpSocket;

use crate::config::ApiConfig;

/// The listen backlog. It also holds connections while no server is running.
const BACKLOG: u32 = 1_024;

/// The listening socket of each enabled listener.
#[derive(Debug)]
pub struct Sockets {
    pub(crate) http: Option<TcpListener>,
    pub(crate) https: Option<TcpListener>,
}

impl Sockets {
    /// Binds the configured addresses. Call it within an actix system.
    ///
    /// # Errors
    /// If an address cannot be bound.
    pub fn bind(config: &ApiConfig) -> io::Result<Self> {
        Ok(Self {
            http: config.bind.map(listen).transpose()?,
            https: config.https.as_ref().map(|https| listen(https.bind)).transpose()?,
        })
    }

    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        let clone = |it: &Option<TcpListener>| it.as_ref().map(TcpListener::try_clone).transpose();
        Ok(Self { http: clone(&self.http)?, https: clone(&self.https)? })
    }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?.into_std()
}
