//! The fast path for reading and writing a TCP socket without TLS or WebSocket.
//!
//! ntex-io buffers both directions and wakes a task for each. While its buffers are empty, a worker
//! parses packets without copying them and writes straight to the socket (docs/decisions/0003).

use std::io::IoSlice;
use std::rc::Rc;

use super::bypass::PacketReader;
use super::socket::SocketState;

/// A TCP socket that carries MQTT directly, without TLS or WebSocket.
#[derive(Clone)]
pub(crate) struct PlainSocket(pub(super) Rc<SocketState>);

impl PlainSocket {
    /// Installs the callback that gets bytes straight from the socket while ntex-io's read buffer
    /// is bypassed.
    pub(crate) fn reading(&self, reader: PacketReader) -> Reading {
        self.0.bypass.reader.set(Some(reader));
        Reading(self.clone())
    }

    /// Writes as much as possible without blocking, and returns the byte count. Errors count as 0
    /// bytes: they recur when the caller sends the rest through the write buffer.
    pub(crate) fn try_write(&self, pieces: &[IoSlice<'_>]) -> usize {
        self.0.try_write(pieces).unwrap_or(0)
    }

    /// Notes that the socket has taken all output.
    #[inline]
    pub(crate) fn drained(&self) {
        self.0.drained();
    }
}

/// Removes the packet reader when dropped. This breaks the reference cycle from the socket through
/// the reader to the worker and back.
pub(crate) struct Reading(PlainSocket);

impl Reading {
    /// Sets whether received bytes go straight to the packet reader instead of into ntex-io's read
    /// buffer. This may be switched on only while that buffer is empty. The socket switches it off
    /// when the reader leaves bytes unconsumed.
    pub(crate) fn bypass_buffer(&self, is_bypassed: bool) {
        self.0.0.bypass.is_on.set(is_bypassed);
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.0.bypass.reader.set(None);
    }
}
