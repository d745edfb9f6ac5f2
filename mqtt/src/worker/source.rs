//! Where a message that a worker routes comes from.

use super::mail::{HomeKey, SlotKey};

/// The origin of a message within this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source {
    /// Order is kept within a lane.
    pub(crate) lane: u64,
    /// The home in which the message starts. `None` for messages from links and the API.
    pub(crate) home: Option<HomeKey>,
    /// The session whose client has published the message.
    pub(crate) publisher: Option<SlotKey>,
    /// Whether the message may leave its home only after the journal has its QoS 2 packet ID.
    pub(crate) is_gated: bool,
    /// Whether the message has several destinations outside of its own home.
    pub(crate) is_fanned_out: bool,
    /// Whether a late connection has retained the message. Its client cannot send it again.
    pub(crate) is_late: bool,
}

impl Source {
    /// A message that no client of this worker has published.
    pub(crate) fn new(home: impl Into<Option<HomeKey>>, lane: u64) -> Self {
        let (is_gated, is_fanned_out, is_late) = (false, false, false);
        Self { lane, home: home.into(), publisher: None, is_gated, is_fanned_out, is_late }
    }

    pub(super) fn client(key: SlotKey, lane: u64, is_gated: bool) -> Self {
        Self { publisher: Some(key), is_gated, ..Self::new(key.home, lane) }
    }
}
