//! Publishes this node's statistics under `$SYS`, to the clients that are connected to it.

use std::sync::Arc;
use std::time::Duration;

use spanmq_session::Message;

use super::BrokerHandle;
use crate::worker::mail::Mail;
use crate::worker::shared::Shared;
use crate::worker::sys_topics::SysValues;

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
        let shared = self.shared();
        if shared.config.sys_interval.is_zero() {
            return;
        }
        // On a single node, even a session whose client has not returned yet belongs to this node.
        let (node, is_alone) = (&shared.ports.identity.name, shared.ports.propose.is_alone());
        let messages = shared.sys.lock().publish(values);
        self.send_sys(&messages, (!is_alone).then_some(node));
    }

    /// Publishes the current statistics. Call it every [`Self::sys_interval`].
    pub fn publish_statistics(&self) {
        let shared = self.shared();
        self.publish_sys(
            STATISTICS.map(|(topic, value)| (topic.name.to_owned(), value(shared))).into(),
        );
    }

    /// This node's values for a peer, unless they still have the version `known`.
    #[must_use]
    pub fn sys_values(&self, known: Option<u64>) -> Option<SysValues> {
        let shared = self.shared();
        let own = &shared.sys.lock().own.values;
        (Some(own.version) != known).then(|| own.clone())
    }

    /// The version of the values that this node has of a peer.
    #[must_use]
    pub fn sys_version_of(&self, peer: &str) -> Option<u64> {
        Some(self.shared().sys.lock().peers.get(peer)?.values.version)
    }

    /// Stores a peer's values, and publishes the new ones to the clients that it relays here.
    pub fn publish_sys_of(&self, peer: &Arc<str>, values: SysValues) {
        let messages = self.shared().sys.lock().publish_of(peer, values);
        self.send_sys(&messages, Some(peer));
    }

    /// Forgets the values of all peers but these.
    pub fn set_sys_peers(&self, names: &[Arc<str>]) {
        self.shared().sys.lock().peers.retain(|name, _| names.contains(name));
    }

    /// A worker whose mailbox is full misses the values.
    fn send_sys(&self, messages: &Arc<[Arc<Message>]>, node: Option<&Arc<str>>) {
        let bytes = messages.iter().map(|it| it.payload.len()).sum();
        for mailbox in self.shared().workers.iter().filter(|it| it.reserve(messages.len(), bytes)) {
            let (messages, node) = (messages.clone(), node.cloned());
            mailbox.send(Mail::Task(Box::new(move |worker| {
                worker.cx.mailbox().release(messages.len(), bytes);
                worker.deliver_sys(&messages, node.as_ref());
            })));
        }
    }
}
