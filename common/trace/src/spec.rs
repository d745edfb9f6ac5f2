//! What a trace records, and for how long.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use spanmq_topic::{Subscription, intersect, matches};

use crate::{Message, Who};

/// For how many subscriptions of its client a trace selects the messages.
pub const SUBSCRIPTIONS_MAX: usize = 64;

/// Selects clients and messages. All conditions that are set must hold.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Selector {
    pub client: Option<String>,
    pub ip: Option<IpAddr>,
    /// A topic filter.
    pub topic: Option<String>,
}

impl Selector {
    fn has_client(&self, who: Who<'_>) -> bool {
        let has_ip = |ip: IpAddr| who.ip.is_some_and(|it| it.to_canonical() == ip.to_canonical());
        self.client.as_ref().is_none_or(|id| id == who.id) && self.ip.is_none_or(has_ip)
    }
}

/// A trace, as the cluster stores it. Times are Unix milliseconds by the cluster clock.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Spec {
    pub selector: Selector,
    pub payloads: bool,
    pub started_ms: u64,
    pub ends_ms: u64,
    /// The administrator who started it.
    pub by: String,
    /// The links and sites in which it continues. A site is named by its client ID.
    pub remotes: Vec<String>,
    /// How many more links and sites it would concern.
    pub remotes_omitted: usize,
    /// The remote that started it, if this cluster did not.
    pub origin: Option<String>,
    /// If set, it records only messages that match these filters. This limits a site at its hub.
    pub scope: Option<Vec<String>>,
    /// The subscriptions that the selected client had at the start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subscriptions: Vec<String>,
}

impl Spec {
    /// The remotes with which this trace is shared.
    pub fn shared_with(&self) -> impl Iterator<Item = &String> {
        self.remotes.iter().chain(&self.origin)
    }

    /// Whether the trace may show a message at all. Link control topics can carry secrets.
    pub(crate) fn may_show(&self, topic: &str) -> bool {
        let is_within = |scope: &Vec<String>| scope.iter().any(|filter| matches(topic, filter));
        !topic.starts_with("$LINK/") && self.scope.as_ref().is_none_or(is_within)
    }

    /// Whether the trace wants a step of `message`, which may concern another `client`.
    pub(crate) fn selects(&self, message: &Message<'_>, client: Option<Who<'_>>) -> bool {
        let selector = &self.selector;
        [Some(message.publisher), client].into_iter().flatten().any(|it| selector.has_client(it))
            && self.selects_topic(message.topic)
    }

    pub(crate) fn selects_topic(&self, topic: &str) -> bool {
        self.selector.topic.as_ref().is_none_or(|filter| matches(topic, filter))
    }

    /// Whether the trace wants a connection from `ip` whose client ID is unknown.
    pub(crate) fn selects_address(&self, ip: IpAddr) -> bool {
        self.scope.is_none()
            && self.selector.ip.is_some_and(|it| it.to_canonical() == ip.to_canonical())
    }

    /// Whether the trace wants a step of a connection, or of its subscription to `filter`.
    pub(crate) fn selects_client(&self, who: Who<'_>, filter: Option<&str>) -> bool {
        let Selector { client, ip, topic } = &self.selector;
        let overlaps = |(topic, filter): (&String, &str)| {
            Subscription::parse(filter).is_ok_and(|it| intersect(topic, it.filter()).is_some())
        };
        self.scope.is_none()
            && self.selector.has_client(who)
            && (client.is_some()
                || ip.is_some()
                || topic.as_ref().zip(filter).is_some_and(overlaps))
    }
}
