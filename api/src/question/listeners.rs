//! The MQTT listeners of one node.

use spanmq_api_model::{ListenerStatus, NodeListener};
use spanmq_mqtt::config::ListenerConfig;
use spanmq_mqtt::rate::{Rate, Rates};

use crate::ports::Node;

/// This node's listeners, each with its `TYPE:NAME` ID.
pub(super) fn local(node: &dyn Node) -> Vec<(String, NodeListener)> {
    let broker = node.broker();
    let view = |(config, connections): (ListenerConfig, usize)| {
        let revocation = broker.revocations().find(|(name, _)| *name == config.name);
        let lists = revocation.as_ref().map(|(_, it)| it.lists.borrow());
        let max_connections = if config.connections_max == 0 {
            "infinity".into()
        } else {
            config.connections_max.into()
        };
        let listener = NodeListener {
            node: node.name().to_string(),
            bind: config.bind.to_string(),
            status: ListenerStatus {
                running: true,
                current_connections: connections as u64,
                max_connections,
            },
            limits: limits(&config.rates).collect(),
            revoked_certificates: lists.map(|all| all.lists().map(|list| list.revoked()).sum()),
        };
        (config.name.to_string(), listener)
    };
    broker.listeners().map(view).collect()
}

fn limits(rates: &Rates) -> impl Iterator<Item = (String, String)> {
    let text = |Rate { count, period }| {
        format!("{count}/{}", humantime::format_duration(period).to_string().replace(' ', ""))
    };
    let all =
        [("max_conn", rates.connections), ("messages", rates.messages), ("bytes", rates.bytes)];
    let all = all.into_iter().flat_map(|(name, it)| {
        [(format!("{name}_rate"), it.rate), (format!("{name}_burst"), it.burst)]
    });
    all.filter_map(move |(key, rate)| Some((key, text(rate?))))
}
