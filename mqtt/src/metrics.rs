//! Counters of the MQTT side, by reason. Relaxed atomics: summed on read, never a decision.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// One more.
    pub fn inc(&self) {
        self.add(1);
    }

    /// Several more.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// The present value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A number that goes up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Changes the value.
    pub fn add(&self, change: i64) {
        self.0.fetch_add(change, Ordering::Relaxed);
    }

    /// The present value.
    #[must_use]
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

macro_rules! metrics {
    ($($(#[doc = $doc:literal])* $name:ident: $kind:ident,)*) => {
        /// All counters of the MQTT side of one node.
        #[derive(Debug, Default)]
        pub struct Metrics {
            $($(#[doc = $doc])* pub $name: $kind,)*
            /// Messages that did not reach a session, by `DropReason`.
            pub dropped: [Counter; spanmq_session::DropReason::ALL.len()],
        }

        impl Metrics {
            /// Visits every number with its name, for Prometheus and REST. Dropped messages are
            /// named `messages_dropped_<reason>`.
            pub fn visit(&self, mut visit: impl FnMut(&str, i64)) {
                $(visit(stringify!($name), i64::try_from(self.$name.get()).unwrap_or(i64::MAX));)*
                for (reason, counter) in spanmq_session::DropReason::ALL.iter().zip(&self.dropped) {
                    let name = format!("messages_dropped_{}", reason.label());
                    visit(&name, i64::try_from(counter.get()).unwrap_or(i64::MAX));
                }
            }

            /// What a number of [`Metrics::visit`] counts, in one sentence.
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
    /// Clients that are connected.
    clients: Gauge,
    /// Clients that are connected here and have their session on another node, which counts them.
    clients_carried: Gauge,
    /// Sessions, connected or not.
    sessions: Gauge,
    /// Subscriptions of all sessions.
    subscriptions: Gauge,
    /// Replicated homes that this node serves.
    homes_served: Gauge,
    /// Copies that these homes should have and that are not in sync.
    home_copies_missing: Gauge,
    /// Times that this node took over a home whose server had failed or restarted.
    home_takeovers: Counter,
    /// Times that this node began to serve a home whose sessions it had built in advance.
    home_standbys_used: Counter,
    /// Bytes of session journals sent to copies on other nodes.
    home_bytes_copied: Counter,
    /// Writes of link buffers whose publishers were refused, as too much waited for its copies.
    link_copies_refused: Counter,
    /// Connections accepted by the operating system.
    accepted: Counter,
    /// Refused: total, listener or address limit, memory.
    refused_total: Counter,
    /// Refused: too many not authenticated yet.
    refused_pending: Counter,
    /// Refused by limits per address.
    refused_address: Counter,
    /// Times that a connection rate or the limit of pending connections made a listener wait.
    accepts_delayed: Counter,
    /// Refused: memory high-water mark.
    refused_memory: Counter,
    /// Refused: the client's certificate is revoked.
    refused_revoked: Counter,
    /// Refused: there is no revocation list for the client's certificate.
    refused_without_crl: Counter,
    /// Closed: no TLS, upgrade or CONNECT in time.
    closed_connect_timeout: Counter,
    /// Closed: malformed packets and protocol errors.
    closed_protocol: Counter,
    /// Closed: packet above the limit.
    closed_too_large: Counter,
    /// Closed: silent for 1.5 × keep-alive, or idle.
    closed_keep_alive: Counter,
    /// Closed: output buffer full, and no progress.
    closed_slow: Counter,
    /// Closed without waiting for the peer to read our last words: too many were waited for.
    closed_unread: Counter,
    /// Closed: taken over by a new connection.
    closed_taken_over: Counter,
    /// Closed by an operator.
    closed_kicked: Counter,
    /// Closed by a new ban.
    closed_banned: Counter,
    /// Closed because their certificate was revoked.
    closed_revoked: Counter,
    /// Closed because their token or HTTP login expired.
    closed_expired: Counter,
    /// HTTP authorization decisions evicted from the full cache of a connection.
    authorization_cache_evictions: Counter,
    /// Closed: a message was refused, which MQTT 3.1.1 cannot tell its client.
    closed_untold: Counter,
    /// Closed by a panic in its handling.
    closed_panic: Counter,
    /// CONNECTs that were accepted.
    connects_accepted: Counter,
    /// CONNECTs refused for bad credentials or rights.
    connects_denied: Counter,
    /// CONNECTs refused by a ban.
    connects_banned: Counter,
    /// Bans of the cluster that this node knows.
    bans: Gauge,
    /// Clients that this node has banned for connecting too often.
    flapping_detected: Counter,
    /// CONNECTs refused because the cluster could not answer, or too many waited.
    connects_unavailable: Counter,
    /// CONNECTs whose client left before the answer.
    connects_left: Counter,
    /// Publishes of clients.
    publishes_received: Counter,
    /// Publishes refused by the ACL.
    publishes_denied: Counter,
    /// Publishes refused by a limit.
    publishes_refused: Counter,
    /// Times that a PUBLISH stayed in its socket because of a rate limit.
    publishes_rate_limited: Counter,
    /// Times that a retained PUBLISH or a change of subscriptions stayed in its socket, as too many were uncommitted.
    writes_delayed: Counter,
    /// Publishes that found no subscriber.
    publishes_unmatched: Counter,
    /// Control publishes handed to linking.
    publishes_control: Counter,
    /// Messages sent to clients.
    messages_sent: Counter,
    /// Messages handed to other nodes.
    messages_forwarded: Counter,
    /// Messages handed to links.
    messages_linked: Counter,
    /// Messages received from other nodes.
    messages_from_peers: Counter,
    /// Messages that came for sessions that had left this node, and were given on.
    messages_followed: Counter,
    /// Messages dropped because an inbox between threads was full.
    worker_inbox_full: Counter,
    /// Wires of other nodes closed because they did not take our answers.
    peer_answers_full: Counter,
    /// QoS 0 messages given up because their node was unreachable; those under way may have arrived.
    peer_unreachable_dropped: Counter,
    /// Subscriptions refused by the ACL.
    subscribes_denied: Counter,
    /// Subscriptions refused by a limit or as invalid.
    subscribes_refused: Counter,
    /// Times that a SUBSCRIBE stayed in its socket because too many before it were unanswered.
    subscribes_delayed: Counter,
    /// SUBACKs sent after their longest wait, before every link had announced the filters.
    subscribes_unannounced: Counter,
    /// Wills published.
    wills_published: Counter,
    /// Wills not published because the right was gone.
    wills_denied: Counter,
    /// Retained messages refused by a cap.
    retained_refused: Counter,
    /// Bytes received from clients.
    bytes_received: Counter,
    /// Bytes written for clients.
    bytes_sent: Counter,
}

impl Metrics {
    /// One message was dropped before any session had it.
    pub(crate) fn count_drop(&self, reason: spanmq_session::DropReason) {
        if let Some(counter) = self.dropped.get(reason as usize) {
            counter.inc();
        }
    }

    /// Adds what a session dropped.
    pub(crate) fn count_drops(&self, drops: &spanmq_session::Drops) {
        for (reason, count) in drops.iter() {
            if let Some(counter) = self.dropped.get(reason as usize) {
                counter.add(u64::from(count));
            }
        }
    }
}
