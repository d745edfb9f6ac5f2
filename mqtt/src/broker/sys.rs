//! Publishes this node's statistics under `$SYS`, to its own clients only.

use std::sync::Arc;
use std::time::Duration;

use spanmq_topic::TopicName;

use super::BrokerHandle;
use crate::ports::{Done, PeerMessage};
use crate::worker::mail::Mail;
use crate::worker::shared::Shared;
use crate::worker::sys_topics::message;

/// Publishes the `$SYS` statistics periodically until the runtime stops.
pub(crate) async fn publish(shared: Arc<Shared>) {
    let mut interval = tokio::time::interval(shared.config.sys_interval);
    loop {
        interval.tick().await;
        send(&shared, statistics(&shared));
    }
}

impl BrokerHandle {
    /// How long this broker has been running.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.shared().started.elapsed()
    }

    /// The interval at which `$SYS` topics are published. Zero disables them.
    #[must_use]
    pub fn sys_interval(&self) -> Duration {
        self.shared().config.sys_interval
    }

    /// Publishes values below `$SYS/brokers/NODE/` to the clients of this node. An empty value
    /// clears the topic's stored value.
    pub fn publish_sys(&self, values: Vec<(String, String)>) {
        if !self.sys_interval().is_zero() {
            self.each().iter().for_each(|it| send(&it.shared(), values.clone()));
        }
    }
}

fn send(shared: &Shared, values: Vec<(String, String)>) {
    let node = &shared.ports.identity.name;
    let messages = values.into_iter().filter_map(|(name, value)| {
        let topic = TopicName::new(format!("$SYS/brokers/{node}/{name}")).ok()?;
        let message = Arc::new(message(topic, value, &mut shared.sys.ids.lock()));
        shared.sys.keep(&message);
        PeerMessage::plain(&message, 0)
    });
    let batch: Vec<PeerMessage> = messages.collect();
    let bytes = batch.iter().map(|it| it.record.len()).sum();
    // Like a batch from a peer: delivered to sessions of this node, never routed further.
    if let Some(worker) = shared.workers.first()
        && worker.reserve(batch.len(), bytes)
    {
        let from = shared.ports.identity.node;
        worker.send(Mail::FromPeer { from, batch, done: Done::ignore() });
    }
}

fn statistics(shared: &Shared) -> Vec<(String, String)> {
    let metrics = &shared.metrics;
    let uptime = shared.started.elapsed().as_secs();
    let values = [
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
        ("uptime", uptime.to_string()),
        ("clients/connected", metrics.clients.get().to_string()),
        ("clients/total", metrics.sessions.get().to_string()),
        ("subscriptions/count", metrics.subscriptions.get().to_string()),
        ("messages/received", metrics.publishes_received.get().to_string()),
        ("messages/sent", metrics.messages_sent.get().to_string()),
    ];
    values.map(|(name, value)| (name.to_owned(), value)).to_vec()
}
