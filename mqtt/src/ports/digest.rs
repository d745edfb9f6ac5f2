//! What a worker passes on of a digest query, once it has authorized it.

use std::sync::Arc;

use spanmq_topic::TopicFilter;

/// Gives a topic's name as a client sees it, or `None` if the client may not receive that topic.
pub type VisibleName = Box<dyn Fn(&str) -> Option<Arc<str>> + Send>;

/// Another cluster's query for a digest of retained messages.
pub struct DigestQuery {
    /// A filter that the client may subscribe to, with its mountpoint.
    pub filter: TopicFilter,
    /// The query, as the client sent it.
    pub text: String,
    /// Selects and names the topics that the answer may cover.
    pub name: VisibleName,
}
