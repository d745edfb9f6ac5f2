//! Queries about clients and subscriptions, and their results, as plain values for the REST API.
//! Results are sorted by client ID, and the subscriptions of one client by filter.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use spanmq_session::{ProtocolVersion, WaitingEntry, WindowLimit};

/// Filter, order and paging for a list of clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientQuery {
    /// Only this client id.
    pub client_id: Option<Arc<str>>,
    /// Only these client IDs, unless the set is empty.
    pub client_ids: BTreeSet<Arc<str>>,
    /// Only client IDs that contain this text.
    pub like_client_id: Option<String>,
    /// Only this user name.
    pub username: Option<Arc<str>>,
    /// Only user names that contain this text.
    pub like_username: Option<String>,
    /// Only connected clients (true), or only offline sessions (false).
    pub connected: Option<bool>,
    /// Only connections of cluster links (true), or only other clients (false).
    pub links: Option<bool>,
    /// Only sessions that are slow or full (true), or only the others (false).
    pub congested: Option<bool>,
    /// Sort by this measure, highest first, instead of by client ID.
    pub ranking: Option<Ranking>,
    /// Only client IDs that sort after this one, for paging.
    pub after: Option<Arc<str>>,
    /// Maximum number of results; 0 = all.
    pub limit: usize,
}

/// Traffic counters of a client's current connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    /// PUBLISH packets received from the client.
    pub messages_received: u64,
    /// PUBLISH packets sent to the client.
    pub messages_sent: u64,
    /// Bytes of all packets received from the client.
    pub bytes_received: u64,
    /// Bytes of the PUBLISH packets sent to the client.
    pub bytes_sent: u64,
    /// Messages for the client that were dropped.
    pub dropped: u64,
    /// Number of reconnects in the last five to ten minutes.
    pub reconnects: u64,
}

/// The measure by which clients are ranked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ranking {
    /// Messages received plus messages sent.
    Messages,
    /// Bytes received plus bytes sent.
    Bytes,
    /// Dropped messages: [`Activity::dropped`].
    Drops,
    /// Recent reconnects: [`Activity::reconnects`].
    Reconnects,
}

impl Ranking {
    /// The client's value for this measure; higher scores are listed first.
    #[must_use]
    pub fn score(self, activity: &Activity) -> u64 {
        match self {
            Self::Messages => activity.messages_received + activity.messages_sent,
            Self::Bytes => activity.bytes_received + activity.bytes_sent,
            Self::Drops => activity.dropped,
            Self::Reconnects => activity.reconnects,
        }
    }
}

/// A connected client or an offline session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientInfo {
    /// Client id.
    pub client_id: Arc<str>,
    /// User name.
    pub username: Option<Arc<str>>,
    /// The client's address, while connected.
    pub peer: Option<SocketAddr>,
    /// The node that relays the client's connection, if it is relayed.
    pub via: Option<Arc<str>>,
    /// The listener's name, while connected.
    pub listener: Option<Arc<str>>,
    /// The MQTT version, while connected.
    pub version: Option<ProtocolVersion>,
    /// Whether the client is connected.
    pub connected: bool,
    /// Wall-clock time of the current connection's CONNECT, in milliseconds since 1970.
    pub connected_at_ms: Option<u64>,
    /// Whether the client's CONNECT asked for a clean start, while connected.
    pub clean_start: Option<bool>,
    /// Granted keep-alive in seconds.
    pub keep_alive_s: u16,
    /// Session expiry in seconds; `u32::MAX` = never.
    pub session_expiry_s: u32,
    /// Number of subscriptions.
    pub subscriptions: usize,
    /// Messages waiting in memory.
    pub inbox_messages: usize,
    /// Messages waiting in the store.
    pub spilled_messages: usize,
    /// QoS 1/2 messages sent to the client and not yet acknowledged.
    pub in_flight: usize,
    /// The most messages that may be in flight, while connected.
    pub in_flight_max: Option<usize>,
    /// Set when messages wait for room in the window, and the client's socket has room for them.
    pub window_limit: Option<WindowLimit>,
    /// The session's epoch, which increases with each new owner (docs/guarantees.md).
    pub epoch: u64,
    /// Set when the client does not keep up with its messages.
    pub congestion: Option<Congestion>,
    /// Publishes and subscriptions refused since the client last connected, newest first.
    pub denied: Vec<DeniedAction>,
    /// The client's traffic counters.
    pub activity: Activity,
}

/// How far a session has fallen behind its incoming messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Congestion {
    /// The client is connected, but its queue is growing.
    Slow,
    /// The session's queue is full and drops messages.
    Full,
}

/// A publish or subscription that was refused. Its fields are part of the journal's format.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DeniedAction {
    /// True for a publish, false for a subscription.
    pub is_publish: bool,
    /// The topic or filter, truncated if it is long.
    pub topic: String,
    /// The rule or limit that caused the refusal.
    pub reason: String,
    /// Number of times that this publish or subscription was refused.
    pub count: u64,
    /// Time of the last refusal, in milliseconds since 1970.
    pub at_ms: u64,
}

/// The part of a node's gauges that is due to link connections from other clusters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkShare {
    /// How many of the connections in the `clients` gauge belong to links from other clusters.
    pub connections: usize,
    /// How many of the sessions in the `sessions` gauge belong to links from other clusters.
    pub sessions: usize,
    /// How many of the subscriptions in the `subscriptions` gauge belong to links from other
    /// clusters.
    pub subscriptions: usize,
}

/// Whether a client ID has the form that link connections use (W-4). An idle connection that
/// forwards a remote's messages can be recognised only this way. Use it only for lists and counts,
/// never to grant permissions.
#[must_use]
pub fn is_link_id(client_id: &str) -> bool {
    let is_hex = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let ends_like_one = |id: &str| {
        let mut parts = id.rsplitn(3, ':');
        parts.next().is_some_and(|node| node.len() == 8 && is_hex(node))
            && matches!(parts.next(), Some("routesync" | "routesync-ps" | "msg" | "probe"))
            && parts.next().is_some()
    };
    let numbered = |(rest, number)| is_hex(number) && ends_like_one(rest);
    ends_like_one(client_id) || client_id.rsplit_once(':').is_some_and(numbered)
}

/// Filter and paging for a list of subscriptions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SubscriptionQuery {
    /// Only subscriptions of this client.
    pub client_id: Option<Arc<str>>,
    /// Only subscriptions with exactly this filter, including any `$share/…` prefix.
    pub filter: Option<Arc<str>>,
    /// Only subscriptions that match this topic name, or some topic of this filter. The group of a
    /// shared subscription is ignored.
    pub matches: Option<Arc<str>>,
    /// Only connections of cluster links (true), or only other clients (false).
    pub links: Option<bool>,
    /// Only subscriptions that sort after this client ID and filter, for paging.
    pub after: Option<(Arc<str>, Arc<str>)>,
    /// Maximum number of results; 0 = all.
    pub limit: usize,
}

/// One subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriptionInfo {
    /// The subscriber's client ID.
    pub client_id: Arc<str>,
    /// The filter, including any `$share/…` prefix.
    pub filter: String,
    /// The maximum QoS of the subscription.
    pub qos: u8,
    /// Option "no local".
    pub no_local: bool,
    /// Option "retain as published".
    pub retain_as_published: bool,
    /// Subscription identifier.
    pub id: Option<u32>,
    /// Whether the access rules deny the subscription at present.
    pub is_suspended: bool,
    /// Whether the subscription is from a backup, and its client has not repeated it yet.
    pub is_restored: bool,
}

/// Keeps the `limit` smallest rows by `order`, sorted. The discarded rows are never sorted.
pub fn first<T>(rows: &mut Vec<T>, limit: usize, order: impl Fn(&T, &T) -> Ordering) {
    if limit < rows.len() {
        rows.select_nth_unstable_by(limit, &order);
        rows.truncate(limit);
    }
    rows.sort_unstable_by(order);
}

/// Consecutive messages that wait for one client.
#[derive(Debug, Clone)]
pub struct QueuePage {
    /// An entry lacks its message if that has left the store meanwhile, or is unreadable.
    pub entries: Vec<WaitingEntry>,
    /// Whether further entries follow.
    pub has_more: bool,
    /// The number of entries on all pages.
    pub count: usize,
    /// The sequence number of the first entry of all.
    pub oldest: Option<u64>,
    /// The longest time that a message may wait, for [`WaitingEntry::expiry`].
    pub expiry_max_s: Option<u32>,
    /// The session's epoch.
    pub epoch: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_client_ids_ending_in_a_link_role_and_node_hash_count_as_links() {
        for id in ["eu:routesync:e6dfd187", "a:b:msg:e6dfd187:12", "eu:probe:e6dfd187:0a"] {
            assert!(is_link_id(id), "{id}");
        }
        for id in ["", "app:msg:1", "msg:e6dfd187", "00:1a:2b:3c:4d:5e", "a:msg:e6dfd187:x"] {
            assert!(!is_link_id(id), "{id}");
        }
    }

    #[test]
    fn partial_sort_matches_the_prefix_of_a_full_sort() {
        let all: Vec<u32> = (0..1_000).map(|n| n * 7_919 % 1_000).collect();
        for limit in [0, 1, 200, 999, 1_000, usize::MAX] {
            let mut rows = all.clone();
            first(&mut rows, limit, Ord::cmp);
            assert_eq!(rows, (0..1_000).take(limit).collect::<Vec<_>>());
        }
    }
}
