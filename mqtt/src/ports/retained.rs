//! The port through which workers read retained messages, and the clock that dates them.

use std::sync::Arc;

use spanmq_state::{Millis, Payload, Revision, Stamp};
use spanmq_topic::TopicFilter;

/// One retained message as stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retained {
    /// Topic name.
    pub topic: Arc<str>,
    /// The message, encoded by this crate.
    pub message: Payload,
    /// When the retained message expires; `None` if it never does.
    pub expiry_at_ms: Option<Millis>,
    /// See [`spanmq_state::RetainedMessage::fetched_at`].
    pub fetched_at: Revision,
}

/// A page of retained messages, and the cursor of the next page (`None` after the last).
pub type RetainedPage = (Vec<Retained>, Option<usize>);

/// A reading of the cluster clock.
#[derive(Debug, Clone, Copy)]
pub struct ClockReading {
    pub now_ms: Millis,
    /// If this node has lost its lease, the date of its last renewal.
    pub lost_lease_ms: Option<Millis>,
}

/// Reads retained messages from this node's copy of the replicated state.
pub trait RetainedSource: Send + Sync + 'static {
    /// Returns about `limit` messages that match `filter`, starting at `cursor` (0 = first page).
    /// Never blocks: returns `None` while the state is being modified, and the caller retries.
    fn page(&self, filter: &TopicFilter, cursor: usize, limit: usize) -> Option<RetainedPage>;

    /// Like `page`, for one client. If the client is another cluster's link, the page also includes
    /// write timestamps and deleted retained messages.
    fn page_for(
        &self,
        _client_id: &str,
        filter: &TopicFilter,
        cursor: usize,
        limit: usize,
    ) -> Option<RetainedPage> {
        self.page(filter, cursor, limit)
    }

    /// The stamp of a topic's value or deletion. Waits while the state is being modified.
    fn stamp(&self, _topic: &str) -> Option<Stamp> {
        None
    }

    /// The [`spanmq_topic::excess_bytes`] of all retained topics, or `None` if `topic` is one of them.
    /// Waits while the state is being modified.
    fn long_topic_bytes_without(&self, _topic: &str) -> Option<u64> {
        None
    }

    fn clock(&self) -> ClockReading {
        ClockReading { now_ms: crate::expiry_clock_ms(), lost_lease_ms: None }
    }

    /// Asks for [`BrokerHandle::retained_stored`](crate::BrokerHandle::retained_stored) to be called
    /// for the writes that a subscription granted at this date may miss. Returns the last Raft index
    /// that this node has applied.
    fn watch_writes(&self, _granted_ms: Millis) -> Revision {
        0
    }

    /// Runs `job`, which reads payloads from disk, on a thread that may block. The default
    /// implementation runs it on the calling thread, which suits sources that keep all payloads in
    /// memory.
    fn read_in_background(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }
}
