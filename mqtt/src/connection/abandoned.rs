//! Detects clients that close their connection before their CONNECT is answered.

use mio::net::TcpStream;
use ntex_bytes::BytesMut;
use ntex_io::{Io, Sealed};

use super::accept_queue::Presence;
use crate::codec::{self, Version};
use crate::config::{ListenerConfig, Transport};
use crate::net::proxy;

/// How much of a closed socket's input is inspected. A socket with more is served.
const PEEK_BYTES: usize = 16 << 10;

/// Whether the client of a socket that has not been read yet still waits.
pub(super) fn presence(socket: &TcpStream, listener: &ListenerConfig) -> Presence {
    match spanmq_tcp::is_closed_by_peer(socket) {
        false => Presence::Waits,
        true if has_only_connect(socket, listener) => Presence::GaveUp,
        true => Presence::SentAll,
    }
}

fn has_only_connect(socket: &TcpStream, listener: &ListenerConfig) -> bool {
    // With TLS or WebSocket, a client cannot send packets before it gets an answer.
    if !matches!(listener.transport, Transport::Tcp) {
        return true;
    }
    let mut input = vec![0; PEEK_BYTES];
    let length = socket.peek(&mut input).unwrap_or(0);
    input.truncate(length);
    let mut input = BytesMut::copy_from_slice(&input);
    if listener.proxy_timeout.is_some() && proxy::take_header(&mut input).is_err() {
        return true;
    }
    let first = codec::cut(Version::V311, &input, u32::MAX).ok().flatten();
    length < PEEK_BYTES && first.is_none_or(|connect| input.len() <= connect.total)
}

/// Completes when the client has closed the connection.
pub(super) async fn gone(io: &Io<Sealed>) {
    let closed = io.on_disconnect();
    std::future::poll_fn(|cx| {
        // Poll for input, because a close is detected only by reading. Data sent after the CONNECT
        // stays in the read buffer.
        let _ = io.poll_read_more(cx);
        closed.poll_ready(cx)
    })
    .await;
}

/// Whether the client has closed the connection and sent nothing after CONNECT. Such a client has
/// given up this attempt and may have reconnected, and this CONNECT must not take over the newer
/// connection.
pub(super) fn is_abandoned(io: &Io<Sealed>) -> bool {
    !io.is_active() && io.with_read_dst(|unread| unread.is_empty())
}

/// Completes when [`is_abandoned`] becomes true.
pub(super) async fn abandoned(io: &Io<Sealed>) {
    gone(io).await;
    if !is_abandoned(io) {
        std::future::pending::<()>().await;
    }
}
