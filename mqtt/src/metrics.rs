//! Counters and gauges of the MQTT broker. They are relaxed atomics, used for reporting only and
//! never for decisions.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// A monotonically increasing counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Increments the counter by one.
    pub fn inc(&self) {
        self.add(1);
    }

    /// Increments the counter by `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A metric whose value can rise and fall.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Adds `change`, which may be negative.
    pub fn add(&self, change: i64) {
        self.0.fetch_add(change, Ordering::Relaxed);
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

macro_rules! metrics {
    ($($(#[doc = $doc:literal])* $name:ident: $kind:ident,)*) => {
        /// All MQTT metrics of one node.
        #[derive(Debug, Default)]
        pub struct Metrics {
            $($(#[doc = $doc])* pub $name: $kind,)*
            /// Messages that did not reach a session, by `DropReason`.
            pub dropped: [Counter; spanmq_session::DropReason::ALL.len()],
        }

        impl Metrics {
            /// Calls `visit` with the name and value of every metric, for Prometheus and REST.
            /// Counters of dropped messages are named `messages_dropped_<reason>`.
            pub fn visit(&self, mut visit: impl FnMut(&str, i64)) {
                $(visit(stringify!($name), i64::try_from(self.$name.get()).unwrap_or(i64::MAX));)*
                for (reason, counter) in spanmq_session::DropReason::ALL.iter().zip(&self.dropped) {
                    let name = format!("messages_dropped_{}", reason.label());
                    visit(&name, i64::try_from(counter.get()).unwrap_or(i64::MAX));
                }
            }

            /// The one-sentence help text for a metric name from [`Metrics::visit`].
            #[must_use]
            pub fn help(name: &str) -> Option<&'static str> {
                match name {
                    $(stringify!($name) => Some(concat!($($doc),*).trim_ascii()),)*
                    _ => None,
                }
            }
        }
    };
}

metrics! {
    /// Connections that are open, whether authenticated or not.
    connections: Gauge,
    /// Connections that are open and not authenticated yet.
    connections_pending: Gauge,
    /// CONNECTs whose claim of the client ID is in progress.
    claims_running: Gauge,
    /// CONNECTs that wait until the node has room for their claim.
    claims_waiting: Gauge,
    /// Clients that are connected.
    clients: Gauge,
    /// Clients relayed from this node to the node with their session, which counts them as
    /// connected.
    clients_carried: Gauge,
    /// Sessions, connected or not.
    sessions: Gauge,
    /// Subscriptions of all sessions.
    subscriptions: Gauge,
    /// Homes for which this node is the primary.
    homes_served: Gauge,
    /// Copies of this node's homes that are missing or out of sync.
    home_copies_missing: Gauge,
    /// 1 while the node serves no clients, because it is much slower than a majority.
    stepped_aside: Gauge,
    /// Failovers in which this node became a home's primary after the old one failed or restarted.
    home_takeovers: Counter,
    /// Planned moves of a home from this node to another.
    home_moves: Counter,
    /// Times that this node became a home's primary and had loaded that home's sessions in advance.
    home_standbys_used: Counter,
    /// Bytes of session journals sent to copies on other nodes.
    home_bytes_copied: Counter,
    /// Link buffer writes refused because too much data was waiting to be replicated.
    link_copies_refused: Counter,
    /// Connections accepted by the operating system.
    accepted: Counter,
    /// Connections refused by the total or per-listener connection limit.
    refused_total: Counter,
    /// Connections refused because too many were not authenticated yet.
    refused_pending: Counter,
    /// Connections refused by the limit per IP address.
    refused_address: Counter,
    /// Connections that waited for a connection rate or for an overloaded node, and times that the
    /// limit of pending connections made a listener wait.
    accepts_delayed: Counter,
    /// Connections refused because memory was above the high-water mark.
    refused_memory: Counter,
    /// Connections refused because the client's certificate is revoked.
    refused_revoked: Counter,
    /// Connections refused because there is no revocation list for the client's certificate.
    refused_without_crl: Counter,
    /// Connections closed because the TLS handshake, WebSocket upgrade or CONNECT timed out.
    closed_connect_timeout: Counter,
    /// Connections closed for a malformed packet or a protocol error.
    closed_protocol: Counter,
    /// Connections closed for a packet above the size limit.
    closed_too_large: Counter,
    /// Connections closed by the keep-alive timeout (1.5 × keep-alive) or the idle timeout.
    closed_keep_alive: Counter,
    /// Connections closed because their output buffer was full and made no progress.
    closed_slow: Counter,
    /// Connections closed before the client could read the last packets, as too many were closing.
    closed_unread: Counter,
    /// Connections closed because a new connection took over their session.
    closed_taken_over: Counter,
    /// Paused connections that were taken over before all their input was read.
    takeovers_with_input: Counter,
    /// Shared-group messages that a reconnecting member took back, and that may arrive twice.
    redeliveries_cancelled: Counter,
    /// Connections closed by an operator.
    closed_kicked: Counter,
    /// Connections closed by a new ban.
    closed_banned: Counter,
    /// Connections closed because their certificate was revoked.
    closed_revoked: Counter,
    /// Connections closed because their token or HTTP login expired.
    closed_expired: Counter,
    /// HTTP authorization decisions evicted from the full cache of a connection.
    authorization_cache_evictions: Counter,
    /// Connections closed because a message was refused, which MQTT 3.1.1 cannot report otherwise.
    closed_untold: Counter,
    /// Connections closed because the node was cut off for `cluster.lost_after`.
    closed_isolated: Counter,
    /// Connections closed because the code that handled them panicked.
    closed_panic: Counter,
    /// CONNECTs that were accepted.
    connects_accepted: Counter,
    /// CONNECTs refused for bad credentials or missing permissions.
    connects_denied: Counter,
    /// CONNECTs refused by a ban.
    connects_banned: Counter,
    /// Bans of the cluster that this node knows.
    bans: Gauge,
    /// Clients that this node has banned for connecting too often.
    flapping_detected: Counter,
    /// CONNECTs refused because the cluster was unavailable or too many were queued.
    connects_unavailable: Counter,
    /// CONNECTs whose client disconnected before the CONNACK.
    connects_left: Counter,
    /// Persistent sessions that have expired, with or without a queue.
    sessions_expired: Counter,
    /// Sessions of long absent clients that were ended before their expiry, to free memory.
    sessions_ended_early: Counter,
    /// Publishes received from clients.
    publishes_received: Counter,
    /// Publishes refused by the ACL, or for a control character in the topic.
    publishes_denied: Counter,
    /// Publishes refused by a limit.
    publishes_refused: Counter,
    /// Times that reading a PUBLISH was delayed by a rate limit.
    publishes_rate_limited: Counter,
    /// Times that a retained PUBLISH or subscription change was delayed because too many earlier
    /// ones were not yet committed by Raft.
    writes_delayed: Counter,
    /// Publishes that found no subscriber.
    publishes_unmatched: Counter,
    /// Link control messages passed to cluster linking.
    publishes_control: Counter,
    /// Times that a session's queue was moved out of memory, and stayed on disk only.
    queue_unloads: Counter,
    /// Times that reading a session's queue from disk waited for memory.
    queue_reads_delayed: Counter,
    /// Messages sent to clients.
    messages_sent: Counter,
    /// New messages that the rules kept from a subscriber, or from the chosen member of a shared group.
    messages_withheld: Counter,
    /// Times that a queued message was set aside, because its client may not read it at present.
    messages_parked: Counter,
    /// Messages forwarded to other nodes.
    messages_forwarded: Counter,
    /// Messages passed to links.
    messages_linked: Counter,
    /// Messages received from other nodes.
    messages_from_peers: Counter,
    /// Messages of old queues that this node delivered after their sessions had resumed elsewhere.
    messages_followed: Counter,
    /// Messages dropped because a worker's queue was full.
    worker_inbox_full: Counter,
    /// Connections from other nodes closed because the node did not read its acknowledgements.
    peer_answers_full: Counter,
    /// QoS 0 messages dropped because their node was unreachable; those already sent may have
    /// arrived.
    peer_unreachable_dropped: Counter,
    /// Subscriptions refused by the ACL.
    subscribes_denied: Counter,
    /// Subscriptions refused by a limit or as invalid.
    subscribes_refused: Counter,
    /// Times that reading a SUBSCRIBE was delayed because too many earlier ones were unanswered.
    subscribes_delayed: Counter,
    /// SUBACKs sent after a timeout, before every link had told its remote about the new
    /// subscription.
    subscribes_unannounced: Counter,
    /// SUBACKs sent after a timeout, before every link had fetched the retained messages of the new
    /// subscription.
    subscribes_unfetched: Counter,
    /// Wills published.
    wills_published: Counter,
    /// Wills not published because their client was no longer allowed to publish them.
    wills_denied: Counter,
    /// Wills not published because their topic had a newer retained value, or their client another region.
    wills_superseded: Counter,
    /// Retained messages not stored because their topic had a newer value.
    retained_superseded: Counter,
    /// Retained values sent to a subscriber again, because an older one had reached it later.
    retained_corrections: Counter,
    /// Corrections that were too many to remember, so that their value may arrive twice.
    retained_corrections_untracked: Counter,
    /// Connections that stopped waiting for their client's previous `disconnected` event.
    client_event_timeouts: Counter,
    /// Retained messages refused by a limit.
    retained_refused: Counter,
    /// Bytes of retained payloads that this node keeps on disk instead of in memory.
    retained_disk_bytes: Gauge,
    /// Free bytes on the disk of the data folder.
    disk_free_bytes: Gauge,
    /// The part of the free bytes that new messages may not use.
    disk_reserve_bytes: Gauge,
    /// Messages not stored, because a disk was down to its reserve. Counts once per destination.
    disk_refused: Counter,
    /// Reloads of the configuration that were applied.
    reloads_applied: Counter,
    /// Reloads of the configuration that changed nothing because of an error, which is in the log.
    reloads_refused: Counter,
    /// Bytes received from clients.
    bytes_received: Counter,
    /// Bytes sent to clients.
    bytes_sent: Counter,
}

impl Metrics {
    /// Counts a message that was dropped before it reached any session.
    pub(crate) fn count_drop(&self, reason: spanmq_session::DropReason) {
        if let Some(counter) = self.dropped.get(reason as usize) {
            counter.inc();
        }
    }

    /// Counts the messages that a session dropped.
    pub(crate) fn count_drops(&self, drops: &spanmq_session::Drops) {
        for (reason, count) in drops.iter() {
            if let Some(counter) = self.dropped.get(reason as usize) {
                counter.add(u64::from(count));
            }
        }
    }
}
