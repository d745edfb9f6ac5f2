//! Decides about the sessions of absent clients as a whole (decision 92): which of them give way when
//! the node's room ends, and which client IDs are used only once.

mod patterns;
mod room;

use std::sync::Arc;
use std::time::Duration;

pub use patterns::{Pattern, Patterns};
pub use room::{Relief, Shortage, Survey};

/// What a scan notes about one session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionFacts {
    /// The client ID of the session.
    pub client_id: Arc<str>,
    /// The time since its client left; `None` while that is connected.
    pub away: Option<Duration>,
    /// See [`crate::WrittenLifetimes::is_overdue`].
    pub is_overdue: bool,
    /// Whether the client ID had a session before its last connection. `None` for a session that was
    /// recovered from the journal.
    pub has_returned: Option<bool>,
    /// The estimated memory of the session itself, and of its connection.
    pub own_memory: u64,
    /// The estimated memory of its queue.
    pub queue_memory: u64,
    /// The size of its waiting messages, wherever they are.
    pub queued_bytes: u64,
}
