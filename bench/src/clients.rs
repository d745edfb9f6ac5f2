//! Publishers on the sending side of a setup, and their subscribers on the receiving side.

use std::time::Duration;

use anyhow::Context;

use crate::event_loop::Net;
use crate::scenario::{Messages, Probing, Shape, Subscribing};
use crate::wire::Version;

/// The topic filter of the benchmark's links and bridges.
pub(crate) const FILTER: &str = "bench/#";
const LIMIT: Duration = Duration::from_secs(60);
/// RabbitMQ creates a replicated queue for each persistent subscriber.
const SUBSCRIBE_LIMIT: Duration = Duration::from_secs(600);

/// Connected publishers with one topic each, and their subscribers: one per topic, or a shared group.
/// Each subscriber has received a probe message.
pub(crate) struct Clients {
    net: Net,
    topics: Vec<String>,
    version: Version,
    shape: Shape,
}

impl Clients {
    pub(crate) fn connect(
        from: &[std::net::SocketAddr],
        to: &[std::net::SocketAddr],
        prefix: &str,
        version: Version,
        shape: Shape,
    ) -> anyhow::Result<Self> {
        let mut net = Net::new()?;
        let names = |role: &str, count| -> Vec<String> {
            (0..count).map(|i| format!("bench-{prefix}-{role}{i}")).collect()
        };
        net.connect(from, version, &names("p", shape.publishers), 90, shape.keep_publishers)?;
        net.connect(to, version, &names("s", shape.subscribers), 90, shape.keep)?;
        let topic = |i| match i < shape.publishers - shape.unmatched {
            true => format!("{prefix}/wanted/{i}"),
            false => format!("{prefix}/other/{i}"),
        };
        let topics: Vec<_> = (0..shape.publishers).map(topic).collect();
        let below = if shape.subtopics.is_empty() { "" } else { "/#" };
        let filter = |topic: &String| match shape.is_shared() {
            true => vec![format!("$share/bench/{prefix}/wanted/#")],
            false => vec![format!("{topic}{below}")],
        };
        let filters = topics[..shape.subscribers].iter().map(filter).collect();
        let mut subscribing = Subscribing::new(version, shape.publishers, filters, shape.qos);
        net.run(&mut subscribing, SUBSCRIBE_LIMIT).context("subscriptions are not answered")?;
        let mut probing = Probing::new(version, topics.clone(), shape.subscribers, shape.qos);
        net.run(&mut probing, LIMIT).context("probe messages do not reach the subscribers")?;
        Ok(Self { net, topics, version, shape })
    }

    pub(crate) fn run(&mut self, length: Duration) -> anyhow::Result<Messages> {
        let mut scenario =
            Messages::new(self.shape.clone(), self.version, self.topics.clone(), length);
        let ended = self.net.run(&mut scenario, length + LIMIT);
        ended.with_context(|| format!("{} deliveries are missing", scenario.missing()))?;
        Ok(scenario)
    }
}

pub(crate) fn ms(messages: &Messages, quantile: f64) -> f64 {
    messages.latency.value_at_quantile(quantile) as f64 / 1e3
}
