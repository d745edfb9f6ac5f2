//! Listening sockets. Accepted sockets inherit their options, which saves three system calls for
//! each.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mio::net::TcpListener;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

use crate::config::ListenerConfig;

/// Idle time before TCP keep-alive probes start (L5), for clients without an MQTT keep-alive.
const TCP_KEEP_ALIVE: Duration = Duration::from_secs(60);

/// Binds a listener. It may have the port of one of the `closing` sockets, which must stay open
/// until a reload can no longer fail. They have `SO_REUSEPORT` only during this call.
///
/// # Errors
/// The operating system's error if the socket cannot be set up or bound.
pub(crate) fn listen(
    config: &ListenerConfig,
    closing: &[Arc<TcpListener>],
) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(config.bind), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_KEEP_ALIVE))?;
    socket.set_nonblocking(true)?;
    let has_port =
        |old: &TcpListener| old.local_addr().is_ok_and(|it| it.port() == config.bind.port());
    let share_port = |is_shared| {
        closing.iter().filter(|old| has_port(old)).try_for_each(|old| {
            SockRef::from(&**old).set_reuse_port(is_shared)?;
            socket.set_reuse_port(is_shared)
        })
    };
    share_port(true)?;
    let bound = socket.bind(&config.bind.into()).and_then(|()| set_options(&socket, config));
    share_port(false)?;
    bound.map(|()| TcpListener::from_std(socket.into()))
}

/// Applies the `tcp_options` to a socket that is listening.
///
/// # Errors
/// The operating system's error.
pub(crate) fn update(socket: &TcpListener, config: &ListenerConfig) -> io::Result<()> {
    set_options(&SockRef::from(socket), config)
}

fn set_options(socket: &Socket, config: &ListenerConfig) -> io::Result<()> {
    socket.set_tcp_nodelay(config.nodelay)?;
    if let Some(bytes) = config.send_buffer_bytes {
        socket.set_send_buffer_size(bytes.min(i32::MAX as usize))?;
    }
    // This does not limit the bytes in flight, so a long line keeps its speed. Some sandboxes lack it.
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_notsent_lowat(config.unsent_bytes_max);
    // Set the listen backlog, because std's default of 128 would drop SYNs in a mass reconnect.
    socket.listen(i32::try_from(config.backlog).unwrap_or(i32::MAX))
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;
    use crate::config::Transport;

    fn config(port: u16) -> ListenerConfig {
        ListenerConfig::new("test", ([127, 0, 0, 1], port).into(), Transport::Tcp)
    }

    #[test]
    fn accepted_socket_inherits_the_listener_options() {
        let listener = listen(&config(0), &[]).unwrap();
        SockRef::from(&listener).set_nonblocking(false).unwrap();
        for nodelay in [true, false] {
            let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (accepted, _) = SockRef::from(&listener).accept().unwrap();
            assert_eq!(accepted.tcp_nodelay().unwrap(), nodelay);
            #[cfg(target_os = "linux")]
            assert_eq!(accepted.tcp_notsent_lowat().unwrap(), config(0).unsent_bytes_max);
            assert!(accepted.keepalive().unwrap());
            assert_eq!(accepted.tcp_keepalive_time().unwrap(), TCP_KEEP_ALIVE);
            update(&listener, &ListenerConfig { nodelay: false, ..config(0) }).unwrap();
        }
    }

    #[test]
    fn port_is_shared_only_with_a_closing_socket() {
        let old = Arc::new(listen(&config(0), &[]).unwrap());
        let same = config(old.local_addr().unwrap().port());
        assert!(listen(&same, &[]).is_err());
        let new = listen(&same, &[old]).unwrap();
        assert!(listen(&same, &[]).is_err());
        SockRef::from(&new).set_nonblocking(false).unwrap();
        let _client = TcpStream::connect(same.bind).unwrap();
        new.accept().unwrap();
    }
}
