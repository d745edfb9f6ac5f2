//! Reserves the ports of a server that is down or not started yet, so that no other test gets them.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::Context as _;
use socket2::{Domain, Socket, Type};

/// A free loopback address, for a server whose port must be known before it starts. The port stays
/// reserved until this process ends.
///
/// # Errors
/// When no port can be bound.
pub fn free_port() -> anyhow::Result<SocketAddr> {
    let (address, socket) = reserve_any()?;
    std::mem::forget(socket);
    Ok(address)
}

/// Like [`free_port`], but the port is reserved only until the socket is dropped.
pub(super) fn reserve_any() -> anyhow::Result<(SocketAddr, Option<Socket>)> {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let Some(socket) = reserve(any) else {
        return Ok((TcpListener::bind(any)?.local_addr()?, None));
    };
    Ok((socket.local_addr()?.as_socket().context("no IP address")?, Some(socket)))
}

/// Binds a socket without listening. Linux then never assigns the port to a bind to port 0, refuses
/// connections to it, and still lets a server listen on it with `SO_REUSEADDR`.
///
/// Returns `None` if the port is already in use, and on systems other than Linux.
pub(super) fn reserve(address: SocketAddr) -> Option<Socket> {
    if !cfg!(target_os = "linux") {
        return None;
    }
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).ok()?;
    socket.set_reuse_address(true).ok()?;
    socket.bind(&address.into()).ok()?;
    Some(socket)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn a_reserved_port_is_closed_until_a_server_listens_on_it() -> anyhow::Result<()> {
        let address = free_port()?;
        assert!(TcpStream::connect(address).is_err());
        for _ in 0..2 {
            let _listener = TcpListener::bind(address)?;
            TcpStream::connect(address)?;
        }
        Ok(())
    }
}
