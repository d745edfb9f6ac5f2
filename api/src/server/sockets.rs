//! The sockets on which the API listens. They can outlive a server, so that the next finds its ports.

use std::io;
use std::net::{SocketAddr, TcpListener};

use tokio::net::TcpSocket;

use crate::config::ApiConfig;

/// Connections that wait to be accepted, also while no server runs.
const BACKLOG: u32 = 1_024;

/// One for each listener that is on.
#[derive(Debug)]
pub struct Sockets {
    pub(crate) http: Option<TcpListener>,
    pub(crate) https: Option<TcpListener>,
}

impl Sockets {
    /// Listens where the configuration says. Call it on an actix system.
    ///
    /// # Errors
    /// When an address cannot be bound.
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
