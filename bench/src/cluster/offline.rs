//! Creates persistent sessions that each subscribe to their client ID, and fills their queues.

use std::net::SocketAddr;
use std::time::Instant;

use super::names;
use crate::event_loop::{Net, Outputs, Scenario};
use crate::fleet::SETTLE;
use crate::scenario::Subscribing;
use crate::wire::{self, Packet, Version};

const PUBLISHERS: usize = 20;

/// Connects the clients round-robin to `servers`, and subscribes each to its client ID at QoS 1.
pub(super) fn subscribed(
    servers: &[SocketAddr],
    version: Version,
    clients: &[String],
    keep: bool,
) -> anyhow::Result<Net> {
    let mut net = Net::new()?;
    net.connect(servers, version, clients, 90 * servers.len(), keep)?;
    let filters = clients.iter().map(|name| vec![name.clone()]).collect();
    net.run(&mut Subscribing::new(version, 0, filters, 1), SETTLE)?;
    Ok(net)
}

/// Creates the sessions and leaves them offline.
pub(super) fn create(
    servers: &[SocketAddr],
    version: Version,
    sessions: &[String],
) -> anyhow::Result<()> {
    sessions.chunks(2_000).try_for_each(|some| subscribed(servers, version, some, true).map(drop))
}

/// Publishes `each` messages of `bytes` bytes to each topic. A payload starts with its topic.
pub(super) fn fill(
    servers: &[SocketAddr],
    version: Version,
    topics: &[String],
    (each, bytes): (usize, usize),
) -> anyhow::Result<()> {
    fill_with(servers, version, topics, each, &|topic, _| payload(topic, bytes))
}

/// [`fill`] with the payloads that `payload` makes of a topic and a number below `each`.
pub(super) fn fill_with(
    servers: &[SocketAddr],
    version: Version,
    topics: &[String],
    each: usize,
    payload: &dyn Fn(&str, usize) -> Vec<u8>,
) -> anyhow::Result<()> {
    let mut net = Net::new()?;
    net.connect(servers, version, &names("p", PUBLISHERS), 90, false)?;
    let (open, total) = (vec![0; PUBLISHERS], topics.len() * each);
    net.run(&mut Filling { version, topics, payload, open, sent: 0, total }, SETTLE * 15)
}

/// The payload that [`fill`] sends to `topic`.
pub(super) fn payload(topic: &str, bytes: usize) -> Vec<u8> {
    let mut payload = topic.as_bytes().to_vec();
    payload.resize(bytes, b'x');
    payload
}

struct Filling<'a> {
    version: Version,
    topics: &'a [String],
    payload: &'a dyn Fn(&str, usize) -> Vec<u8>,
    /// The number of unacknowledged messages of each publisher.
    open: Vec<usize>,
    sent: usize,
    total: usize,
}

impl Scenario for Filling<'_> {
    fn on_packet(
        &mut self,
        _: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        let is_accepted = matches!(packet, Packet::Ack { kind: 4, refused: false, .. });
        anyhow::ensure!(is_accepted, "unexpected {packet:?} after {} messages", self.sent);
        self.open[index] -= 1;
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, _: Instant) {
        for (publisher, open) in self.open.iter_mut().enumerate().filter(|(_, open)| **open == 0) {
            while *open < 30 && self.sent < self.total {
                let number = self.sent / self.topics.len();
                (*open, self.sent) = (*open + 1, self.sent + 1);
                let topic = &self.topics[self.sent % self.topics.len()];
                let (id, payload) = (*open as u16, (self.payload)(topic, number));
                wire::publish(net.out(publisher), self.version, topic, (1, false), id, &payload);
            }
        }
    }

    fn done(&self) -> bool {
        self.sent == self.total && self.open.iter().all(|open| *open == 0)
    }
}
