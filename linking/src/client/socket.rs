//! The TCP connection of a link, with the options of its `tcp_opts` (docs/linking.md).

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use spanmq_host::{Socket, Trust, names};
use spanmq_link_protocol::config::{ByteSize, ServerAddress, TcpOpts};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use tokio::net::{TcpSocket, TcpStream};

use super::failure;

/// Round-trip time from which a path counts as long-distance and uses BBR congestion control.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(20);

/// Connect timeout per IP address when a host has several, so that one cannot use up all the time.
const EACH_LIMIT: Duration = Duration::from_secs(2);

/// Remembers the address that `stream` has reached, for a time when DNS fails.
pub(super) fn remember(address: &ServerAddress, stream: &Socket) {
    stream.peer_addr().into_iter().for_each(|peer| names().worked(&address.to_string(), peer));
}

/// Resolves a host to all its IP addresses. While DNS is down, returns those that it had before.
///
/// # Errors
/// The lookup fails or returns no address.
pub(super) async fn resolve(address: &ServerAddress) -> Result<Vec<SocketAddr>, Reason> {
    let none = |detail: String| Reason::with_detail(ReasonWord::NameNotFound, &detail);
    let found = names().resolve(&address.to_string(), Trust::Dns).await;
    let found = found.map_err(|error| none(format!("{address}: {error}")))?;
    if found.is_empty() { Err(none(format!("{address}: no address"))) } else { Ok(found) }
}

/// Connects to the first reachable of `targets` (even `localhost` resolves to two). `grace` extends
/// the timeout of each. Also returns the handshake's duration, which is one round trip.
///
/// # Errors
/// All targets failed. Returns the reason for the last one.
pub(super) async fn connect(
    targets: &[SocketAddr],
    opts: Option<&TcpOpts>,
    grace: Duration,
) -> Result<(Socket, Duration), Reason> {
    let mut last = ReasonWord::NameNotFound.into();
    for target in targets {
        let opening = open(*target, opts);
        let opened = match targets.len() {
            1 => opening.await,
            _ => tokio::time::timeout(EACH_LIMIT + grace, opening)
                .await
                .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
        };
        match opened {
            Ok(opened) => return Ok(opened),
            Err(error) => last = failure::tcp(&error),
        }
    }
    Err(last)
}

/// Switches to BBR congestion control, which follows the delivery rate. Loss-based algorithms halve
/// their rate on each lost packet and take minutes to recover on intercontinental paths. Has no
/// effect without the permission or the kernel module.
fn enable_bbr(stream: &TcpStream) {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    if let Err(error) = socket2::SockRef::from(stream).set_tcp_congestion(b"bbr") {
        tracing::debug!(%error, "cannot enable BBR congestion control for a high-latency link");
    }
}

async fn open(target: SocketAddr, opts: Option<&TcpOpts>) -> io::Result<(Socket, Duration)> {
    let start = Instant::now();
    let socket = Socket::dial(target, open_tcp(target, opts)).await?;
    let round_trip = start.elapsed();
    socket.tcp().filter(|_| round_trip >= LONG_ROUND_TRIP).into_iter().for_each(enable_bbr);
    Ok((socket, round_trip))
}

async fn open_tcp(target: SocketAddr, opts: Option<&TcpOpts>) -> io::Result<TcpStream> {
    let socket = if target.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(opts) = opts {
        let bytes = |size: &ByteSize| u32::try_from(size.as_bytes()).unwrap_or(u32::MAX);
        opts.sndbuf.as_ref().map_or(Ok(()), |size| socket.set_send_buffer_size(bytes(size)))?;
        opts.recbuf.as_ref().map_or(Ok(()), |size| socket.set_recv_buffer_size(bytes(size)))?;
        opts.keepalive.map_or(Ok(()), |on| socket.set_keepalive(on))?;
    }
    let stream = socket.connect(target).await?;
    stream.set_nodelay(opts.and_then(|opts| opts.nodelay).unwrap_or(true))?;
    Ok(stream)
}
