//! Keeps the ports of a node that is down, so that no other test gets them meanwhile.

use std::net::SocketAddr;

use socket2::{Domain, Socket, Type};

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
    use std::net::{TcpListener, TcpStream};

    use anyhow::Context as _;

    use super::*;

    #[test]
    fn a_reserved_port_is_closed_until_a_server_listens_on_it() -> anyhow::Result<()> {
        let reserved = reserve("127.0.0.1:0".parse()?).context("no port")?;
        let address = reserved.local_addr()?.as_socket().context("no address")?;
        assert!(TcpStream::connect(address).is_err());
        for _ in 0..2 {
            let _listener = TcpListener::bind(address)?;
            TcpStream::connect(address)?;
        }
        Ok(())
    }
}
