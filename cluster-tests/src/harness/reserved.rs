//! Keeps the ports of a server that is down or has not started, so that no other test gets them.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::Context as _;
use socket2::{Domain, Socket, Type};

/// An address of this machine, for what has to be known before it is bound. It stays reserved until
/// this process ends.
///
/// # Errors
/// When none can be bound.
pub fn free_port() -> anyhow::Result<SocketAddr> {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let Some(socket) = reserve(any) else { return Ok(TcpListener::bind(any)?.local_addr()?) };
    let address = socket.local_addr()?.as_socket().context("no IP address")?;
    std::mem::forget(socket);
    Ok(address)
}

/// A socket that is bound but does not listen. Linux then hands its port to nobody who asks for any
/// port, refuses connections to it, and still lets a server listen on it with `SO_REUSEADDR`.
///
/// None if the port is taken already, and on other systems.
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
