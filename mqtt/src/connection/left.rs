//! Clients that close their connection while their CONNECT waits.

use ntex_io::{Io, Sealed};

/// Ends when the peer has closed the connection.
pub(super) async fn gone(io: &Io<Sealed>) {
    let mut closed = io.on_disconnect();
    std::future::poll_fn(|cx| {
        // Only who reads learns of the end. What a client sends behind its CONNECT waits in the buffer.
        let _ = io.poll_read_ready(cx);
        std::pin::Pin::new(&mut closed).poll(cx)
    })
    .await;
}

/// Whether the peer has closed the connection and sent nothing after CONNECT. Such a client has given
/// up this attempt and may be connected by its next one, which this CONNECT must not take over.
pub(super) fn is_abandoned(io: &Io<Sealed>) -> bool {
    io.is_closed() && io.with_read_buf(|unread| unread.is_empty())
}

/// Ends when [`is_abandoned`] holds.
pub(super) async fn abandoned(io: &Io<Sealed>) {
    gone(io).await;
    if !is_abandoned(io) {
        std::future::pending::<()>().await;
    }
}
