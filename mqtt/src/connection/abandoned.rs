//! Detects clients that close their connection while their CONNECT is being processed.

use ntex_io::{Io, Sealed};

/// Completes when the client has closed the connection.
pub(super) async fn gone(io: &Io<Sealed>) {
    let mut closed = io.on_disconnect();
    std::future::poll_fn(|cx| {
        // Poll for input, because a close is detected only by reading. Data sent after the CONNECT
        // stays in the read buffer.
        let _ = io.poll_read_ready(cx);
        std::pin::Pin::new(&mut closed).poll(cx)
    })
    .await;
}

/// Whether the client has closed the connection and sent nothing after CONNECT. Such a client has
/// given up this attempt and may have reconnected, and this CONNECT must not take over the newer
/// connection.
pub(super) fn is_abandoned(io: &Io<Sealed>) -> bool {
    io.is_closed() && io.with_read_buf(|unread| unread.is_empty())
}

/// Completes when [`is_abandoned`] becomes true.
pub(super) async fn abandoned(io: &Io<Sealed>) {
    gone(io).await;
    if !is_abandoned(io) {
        std::future::pending::<()>().await;
    }
}
