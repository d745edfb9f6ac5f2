//! What happens when an outbound queue is full.

/// The policy for a new message when the queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overflow {
    /// Drop the oldest messages until the new one fits.
    DropOldest,
    /// Keep the queued messages. The caller refuses or drops the new one.
    Refuse,
}
