//! Publishes this node's statistics under `$SYS`, to its own clients only.

use std::sync::Arc;
use std::time::Duration;

use spanmq_topic::TopicName;

use super::BrokerHandle;
use crate::ports::{Done, PeerMessage};
use crate::worker::mail::Mail;
use crate::worker::shared::Shared;
use crate::worker::sys_topics::message;

/// A topic below `$SYS/brokers/NODE/`, as `docs/sys-topics.md` lists it.
#[derive(Debug, Clone, Copy)]
pub struct SysTopic {
    /// The part of the topic name that follows `$SYS/brokers/NODE/`.
    pub name: &'static str,
    /// A description of the payload, as Markdown.
    pub payload: &'static str,
}

impl SysTopic {
    /// The topics on which the broker publishes its statistics.
    pub fn statistics() -> impl Iterator<Item = Self> {
        STATISTICS.iter().map(|(topic, _)| *topic)
    }
}

/// A topic, and the function that returns its current payload.
type Statistic = (SysTopic, fn(&Shared) -> String);

const STATISTICS: [Statistic; 7] = [
    (SysTopic { name: "version", payload: "The SpanMQ version." }, |_| {
        env!("CARGO_PKG_VERSION").to_owned()
    }),
    (SysTopic { name: "uptime", payload: "Seconds since the broker started." }, |shared| {
        shared.started.elapsed().as_secs().to_string()
    }),
    (
        SysTopic { name: "clients/connected", payload: "The number of connected clients." },
        |shared| shared.metrics.clients.get().to_string(),
    ),
    (
        SysTopic { name: "clients/total", payload: "The number of sessions, connected or not." },
        |shared| shared.metrics.sessions.get().to_string(),
    ),
    (
        SysTopic {
            name: "subscriptions/count",
            payload: "The number of subscriptions of all sessions.",
        },
        |shared| shared.metrics.subscriptions.get().to_string(),
    ),
    (
        SysTopic {
            name: "messages/received",
            payload: "The number of messages received from clients since the start.",
        },
        |shared| shared.metrics.publishes_received.get().to_string(),
    ),
    (
        SysTopic {
            name: "messages/sent",
            payload: "The number of messages sent to clients since the start.",
        },
        |shared| shared.metrics.messages_sent.get().to_string(),
    ),
];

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
    // Pass the messages to a worker as if they came from a peer, so that they reach only this
    // node's sessions and are not routed to other nodes.
    if let Some(worker) = shared.workers.first()
        && worker.reserve(batch.len(), bytes)
    {
        worker.send(Mail::FromPeer { batch, done: Done::ignore() });
    }
}

fn statistics(shared: &Shared) -> Vec<(String, String)> {
    STATISTICS.iter().map(|(topic, value)| (topic.name.to_owned(), value(shared))).collect()
}
