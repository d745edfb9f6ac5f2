//! The short way to and from a TCP socket without TLS or WebSocket.
//!
//! ntex-io buffers both directions, and wakes a task for each. While its buffers are empty, a worker
//! parses packets where they were read, and writes straight to the socket (docs/decisions/0003).

use std::io::IoSlice;
use std::rc::Rc;

use super::bypass::PacketReader;
use super::socket::SocketState;

/// A socket whose bytes are MQTT as they are.
#[derive(Clone)]
pub(crate) struct PlainSocket(pub(super) Rc<SocketState>);

impl PlainSocket {
    /// Sets who gets the bytes while the read buffer is bypassed.
    pub(crate) fn reading(&self, reader: PacketReader) -> Reading {
        self.0.bypass.reader.set(Some(reader));
        Reading(self.clone())
    }

    /// Writes what the socket takes at once, and yields how much that is. Whoever puts the rest into
    /// the write buffer meets any error again.
    pub(crate) fn try_write(&self, pieces: &[IoSlice<'_>]) -> usize {
        self.0.try_write(pieces).unwrap_or(0)
    }
}

/// Removes the reader when dropped: it holds the worker, which holds the socket.
pub(crate) struct Reading(PlainSocket);

impl Reading {
    /// May be switched on only while the read buffer is empty. The socket switches it off when
    /// something is left over.
    pub(crate) fn bypass_buffer(&self, is_bypassed: bool) {
        self.0.0.bypass.is_on.set(is_bypassed);
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.0.bypass.reader.set(None);
    }
}
