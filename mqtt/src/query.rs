//! Questions about clients and their answers, as plain values for REST. Answers are in order: by
//! client id, subscriptions of one client by filter.

use std::cmp::Ordering;
use std::net::SocketAddr;
use std::sync::Arc;

use spanmq_session::ProtocolVersion;

/// Which clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientQuery {
    /// Only this client id.
    pub client_id: Option<Arc<str>>,
    /// Only ids with this text in them.
    pub like_client_id: Option<String>,
    /// Only this user name.
    pub username: Option<Arc<str>>,
    /// Only user names with this text in them.
    pub like_username: Option<String>,
    /// Only those connected (true) or not (false).
    pub connected: Option<bool>,
    /// Only connections of cluster links (true), or only other clients (false).
    pub links: Option<bool>,
    /// Only sessions that are slow or full (true), or only the others (false).
    pub congested: Option<bool>,
    /// The highest by this measure come first, in place of the order by client id.
    pub ranking: Option<Ranking>,
    /// Only those after this client id.
    pub after: Option<Arc<str>>,
    /// At most so many, 0 = all.
    pub limit: usize,
}

/// What a client has done on its present connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    /// PUBLISH packets from it.
    pub messages_received: u64,
    /// PUBLISH packets to it.
    pub messages_sent: u64,
    /// Of all packets from it.
    pub bytes_received: u64,
    /// Of the PUBLISH packets to it.
    pub bytes_sent: u64,
    /// Messages for it that were dropped.
    pub dropped: u64,
    /// Connects after the first one, in the last five to ten minutes.
    pub reconnects: u64,
}

/// What clients are ranked by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ranking {
    /// Received and sent.
    Messages,
    /// Received and sent.
    Bytes,
    /// [`Activity::dropped`].
    Drops,
    /// [`Activity::reconnects`].
    Reconnects,
}

impl Ranking {
    /// The higher, the earlier in the list.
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

/// One client or its waiting session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientInfo {
    /// Client id.
    pub client_id: Arc<str>,
    /// User name.
    pub username: Option<Arc<str>>,
    /// Address, while connected.
    pub peer: Option<SocketAddr>,
    /// The node that it is connected to, if that is another one.
    pub via: Option<Arc<str>>,
    /// Listener, while connected.
    pub listener: Option<Arc<str>>,
    /// Version, while connected.
    pub version: Option<ProtocolVersion>,
    /// Whether it is connected.
    pub connected: bool,
    /// Wall clock of the present connection's CONNECT, in milliseconds since 1970.
    pub connected_at_ms: Option<u64>,
    /// Whether its CONNECT asked for a clean start, while connected.
    pub clean_start: Option<bool>,
    /// Granted keep-alive in seconds.
    pub keep_alive_s: u16,
    /// Session expiry in seconds; `u32::MAX` = never.
    pub session_expiry_s: u32,
    /// Subscriptions.
    pub subscriptions: usize,
    /// Messages waiting in memory.
    pub inbox_messages: usize,
    /// Messages waiting in the store.
    pub spilled_messages: usize,
    /// QoS 1/2 messages on their way to it.
    pub in_flight: usize,
    /// Epoch of the session (docs/guarantees.md).
    pub epoch: u64,
    /// Set when it does not keep up with its messages.
    pub congestion: Option<Congestion>,
    /// What it was refused since it last connected, newest first.
    pub denied: Vec<DeniedAction>,
    /// Its traffic.
    pub activity: Activity,
}

/// How a session fails to keep up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Congestion {
    /// It is connected, and messages pile up for it.
    Slow,
    /// Its queue is full and loses messages.
    Full,
}

/// A publish or subscription that was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeniedAction {
    /// False for a subscription.
    pub is_publish: bool,
    /// Topic or filter, cut if it is long.
    pub topic: String,
    /// The rule or limit that refused it.
    pub reason: String,
    /// How often.
    pub count: u64,
    /// The last time, in milliseconds since 1970.
    pub at_ms: u64,
}

/// The share of a node's gauges that belongs to the links of other clusters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkShare {
    /// Of `clients`.
    pub connections: usize,
    /// Of `sessions`.
    pub sessions: usize,
    /// Of `subscriptions`.
    pub subscriptions: usize,
}

/// Whether a client id has the form that links use (W-4). For lists and counts only: an idle
/// forwarding connection shows nothing but its name, and the name grants no rights.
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

/// Which subscriptions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SubscriptionQuery {
    /// Only of this client.
    pub client_id: Option<Arc<str>>,
    /// Only with this filter, with its `$share/…`.
    pub filter: Option<Arc<str>>,
    /// Only those that match this topic name; shared ones are looked at without their group.
    pub matches: Option<Arc<str>>,
    /// Only connections of cluster links (true), or only other clients (false).
    pub links: Option<bool>,
    /// Only those after this client id and filter.
    pub after: Option<(Arc<str>, Arc<str>)>,
    /// At most so many, 0 = all.
    pub limit: usize,
}

/// One subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriptionInfo {
    /// Whose.
    pub client_id: Arc<str>,
    /// The filter with its `$share/…`.
    pub filter: String,
    /// Highest QoS.
    pub qos: u8,
    /// Option "no local".
    pub no_local: bool,
    /// Option "retain as published".
    pub retain_as_published: bool,
    /// Subscription identifier.
    pub id: Option<u32>,
}

/// Keeps the first `limit` rows, in order. Only these are sorted.
pub fn first<T>(rows: &mut Vec<T>, limit: usize, order: impl Fn(&T, &T) -> Ordering) {
    if limit < rows.len() {
        rows.select_nth_unstable_by(limit, &order);
        rows.truncate(limit);
    }
    rows.sort_unstable_by(order);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_told_from_devices_by_the_whole_ending_of_their_id() {
        for id in ["eu:routesync:e6dfd187", "a:b:msg:e6dfd187:12", "eu:probe:e6dfd187:0a"] {
            assert!(is_link_id(id), "{id}");
        }
        for id in ["", "app:msg:1", "msg:e6dfd187", "00:1a:2b:3c:4d:5e", "a:msg:e6dfd187:x"] {
            assert!(!is_link_id(id), "{id}");
        }
    }

    #[test]
    fn the_first_rows_are_those_of_the_sorted_list() {
        let all: Vec<u32> = (0..1_000).map(|n| n * 7_919 % 1_000).collect();
        for limit in [0, 1, 200, 999, 1_000, usize::MAX] {
            let mut rows = all.clone();
            first(&mut rows, limit, Ord::cmp);
            assert_eq!(rows, (0..1_000).take(limit).collect::<Vec<_>>());
        }
    }
}
