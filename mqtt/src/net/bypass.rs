//! Lets a worker parse packets where they were read, while the connection's read buffer is empty.

use std::cell::Cell;

/// Handles the whole packets at the start of some bytes.
pub(crate) type PacketReader = Box<dyn Fn(&[u8]) -> Handled>;

/// What a [`PacketReader`] did.
pub(crate) struct Handled {
    /// The bytes behind these go to the read buffer.
    pub(crate) bytes: usize,
    /// False: the connection's task has to go on.
    pub(crate) wants_more: bool,
}

/// The way around the read buffer of one socket.
#[derive(Default)]
pub(super) struct Bypass {
    pub(super) reader: Cell<Option<PacketReader>>,
    pub(super) is_on: Cell<bool>,
}

impl Bypass {
    /// Gives what came to the reader, if the bypass is on. Yields the rest.
    pub(super) fn offer<'a>(&self, came: &'a [u8]) -> &'a [u8] {
        if !self.is_on.get() || came.is_empty() {
            return came;
        }
        let Some(reader) = self.reader.take() else { return came };
        let Handled { bytes, wants_more } = reader(came);
        self.reader.set(Some(reader));
        self.is_on.set(wants_more && bytes == came.len());
        came.get(bytes..).unwrap_or_default()
    }
}
