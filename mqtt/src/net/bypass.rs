//! Lets a worker parse packets directly from the socket's input, without a copy, while the
//! connection's read buffer is empty.

use std::cell::Cell;

/// A callback that handles the complete packets at the start of a byte slice.
pub(crate) type PacketReader = Box<dyn Fn(&[u8]) -> Handled>;

/// The result of one [`PacketReader`] call.
pub(crate) struct Handled {
    /// Number of bytes consumed; the rest is appended to the read buffer.
    pub(crate) bytes: usize,
    /// Whether the packet handler takes further input directly. If false, input goes to the read
    /// buffer again, for the connection's task to handle.
    pub(crate) wants_more: bool,
}

/// Passes a socket's input straight to a packet handler, skipping the read buffer.
#[derive(Default)]
pub(super) struct Bypass {
    pub(super) reader: Cell<Option<PacketReader>>,
    pub(super) is_on: Cell<bool>,
}

impl Bypass {
    /// Passes socket input straight to the packet handler, if that is enabled. Returns the
    /// unconsumed bytes, which belong in the read buffer.
    pub(super) fn offer<'a>(&self, input: &'a [u8]) -> &'a [u8] {
        if !self.is_on.get() || input.is_empty() {
            return input;
        }
        let Some(reader) = self.reader.take() else { return input };
        let Handled { bytes, wants_more } = reader(input);
        self.reader.set(Some(reader));
        self.is_on.set(wants_more && bytes == input.len());
        input.get(bytes..).unwrap_or_default()
    }
}
