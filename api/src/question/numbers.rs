//! The counters and gauges of this node.

use std::collections::BTreeMap;

use crate::ports::Node;

/// The share of `clients`, `sessions` and `subscriptions` that belongs to the links of other clusters.
pub(crate) const LINK_GAUGES: [&str; 3] =
    ["link_connections", "link_sessions", "link_subscriptions"];

pub(crate) type Numbers = BTreeMap<String, i64>;

/// Numbers of the MQTT side of this node.
pub(crate) fn of_broker(node: &dyn Node) -> Numbers {
    let mut numbers = Numbers::new();
    node.broker().metrics().visit(|name, value| {
        numbers.insert(name.to_owned(), value);
    });
    numbers
}

/// All numbers of this node; asked by others too. Prometheus has those of each link instead of sums.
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
