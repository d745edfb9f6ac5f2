//! What a worker passes on of another cluster's query about retained messages, once it has authorized it.

use std::sync::Arc;

use spanmq_state::Millis;
use spanmq_topic::TopicFilter;

use super::Client;

/// Gives a topic's name as a client sees it, or `None` if the client may not receive that topic.
pub type VisibleName = Box<dyn Fn(&str) -> Option<Arc<str>> + Send + Sync>;

/// Another cluster's query for a digest of retained messages.
pub struct DigestQuery {
    /// A filter that the client may subscribe to, with its mountpoint.
    pub filter: TopicFilter,
    /// The query, as the client sent it.
    pub text: String,
    /// Selects and names the topics that the answer may cover.
    pub name: VisibleName,
}

/// Another cluster's query for the retained messages of its new subscriptions.
pub struct FetchQuery {
    pub client: Arc<Client>,
    pub connection: u64,
    /// The query, as the client sent it.
    pub text: String,
    /// Each filter with its mountpoint, and the names of its topics. `None` if it is refused.
    pub filters: Vec<Option<(TopicFilter, VisibleName)>>,
    /// Whether the client claims to be a cluster link. The access rules have then not been asked, and the
    /// port must apply the link's settings instead.
    pub is_cluster_link: bool,
    /// Messages from this date on may still wait in the client's queue.
    pub unsent_since_ms: Option<Millis>,
}
