//! The counters and gauges of this node.

use std::collections::BTreeMap;

use crate::ports::Node;

/// Gauges for the part of `clients`, `sessions` and `subscriptions` that belongs to links from
/// other clusters.
pub(crate) const LINK_GAUGES: [&str; 3] =
    ["link_connections", "link_sessions", "link_subscriptions"];

pub(crate) type Numbers = BTreeMap<String, i64>;

/// The counters and gauges of this node's MQTT broker.
pub(crate) fn of_broker(node: &dyn Node) -> Numbers {
    let mut numbers = Numbers::new();
    node.broker().metrics().visit(|name, value| {
        numbers.insert(name.to_owned(), value);
    });
    numbers
}

/// The broker's metrics plus totals over all links. The Prometheus endpoint exports per-link
/// metrics instead of these totals.
pub(crate) async fn local(node: &dyn Node) -> Numbers {
    let mut numbers = of_broker(node);
    let share = node.broker().link_share().await;
    for (name, count) in
        LINK_GAUGES.into_iter().zip([share.connections, share.sessions, share.subscriptions])
    {
        numbers.insert(name.to_owned(), i64::try_from(count).unwrap_or(i64::MAX));
    }
    let (matched, received) = node.linking().totals();
    for (name, count) in [("link_messages_matched", matched), ("link_messages_received", received)]
    {
        numbers.insert(name.to_owned(), i64::try_from(count).unwrap_or(i64::MAX));
    }
    numbers
}
