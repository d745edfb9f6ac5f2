//! The validated configuration of one link (docs/linking.md).

use std::sync::Arc;

use spanmq_topic::TopicFilter;

use super::{
    BufferConfig, Cap, Compression, MqttOptions, Prefixes, Region, ResourceOpts, RetainedMode,
    Secret, Servers, Sink, Span, SslConfig, TcpOpts, TopicList, TrafficClass,
};
use crate::binding::InboundRule;
use crate::topics::{Direction, may_cross};

/// The value of `max_inflight` that means "adapt to the network path". It is a number because EMQX
/// has a number in this field, and every stored link has one.
pub const INFLIGHT_UNSET: u32 = 32;

/// The value of `pool_size` that means "adapt to the network path". It is a number for
/// compatibility with EMQX.
pub const POOL_UNSET: u32 = 8;

/// A validated link configuration, created by [`super::parse_create`], [`super::parse_update`] or
/// [`super::parse_stored`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkConfig {
    /// Name of the link and of the remote cluster.
    pub name: String,
    /// Whether the link is enabled. Default: true.
    pub enable: bool,
    pub server: Servers,
    /// Prefix of all client ids (W-4). Default: name of this cluster.
    pub clientid: String,
    pub username: Option<String>,
    pub password: Option<Secret>,
    pub ssl: SslConfig,
    /// Topic filters that this cluster wants to receive from the remote. If empty, it receives
    /// nothing.
    pub topics: TopicList,
    /// The filters of the `topics` setting for `$` topics that cannot arrive. They are only stored.
    pub ignored_topics: Vec<TopicFilter>,
    /// `send` of a cluster link: of what the remote asks for, only these topics leave. Default: none,
    /// which lets all of it leave.
    pub send_limit: Option<TopicList>,
    /// Set for `protocol = mqtt`, where this cluster is an ordinary MQTT client of the remote.
    pub mqtt: Option<MqttOptions>,
    /// Set for `protocol = http` or `kafka`.
    pub sink: Option<Arc<Sink>>,
    pub prefixes: Prefixes,
    pub retained: RetainedMode,
    /// Whether messages received over this link may be forwarded over other links. Default: false.
    pub transit: bool,
    /// Whether the remote's administrators may continue a trace in this cluster. Default: false.
    pub allow_trace: bool,
    pub region: Region,
    pub compression: Compression,
    /// Forwarding connections per node. Default: [`POOL_UNSET`].
    pub pool_size: u32,
    /// A connection is replaced if it has neither received a PUBACK nor transmitted pending data
    /// for this long (C-13). Values below 30 s act as 30 s. Default: 15 s.
    pub retry_interval: Span,
    /// Unacknowledged messages per forwarding connection; 0 works as 1. Default: [`INFLIGHT_UNSET`].
    pub max_inflight: u32,
    pub tcp_opts: Option<TcpOpts>,
    pub resource_opts: ResourceOpts,
    pub buffer: BufferConfig,
    pub cap: Cap,
    /// Which clients may connect on behalf of the remote.
    pub inbound: InboundRule,
    /// Include the publisher's network address in forwarded messages (W-55). Default: true.
    pub share_client_address: bool,
    /// Counts the changes to the link, for compatibility with EMQX (C-12). Maintained by the
    /// broker.
    pub ps_actor_incarnation: u64,
}

impl LinkConfig {
    /// Whether the link uses the cluster link protocol rather than plain MQTT, HTTP or Kafka.
    pub fn is_cluster_link(&self) -> bool {
        self.mqtt.is_none() && self.sink.is_none()
    }

    pub fn syncs_retained(&self) -> bool {
        self.retained == RetainedMode::Sync
    }

    /// Whether the link asks for all messages of its `topics`, and not only for what has subscribers. A
    /// subscription, unlike a route, cannot be limited to retained messages.
    pub fn subscribes_to_all(&self) -> bool {
        self.syncs_retained() && self.mqtt.is_some()
    }

    /// Whether the link has `send`, a prefix, retained sync or transit, which the publish path applies.
    pub(crate) fn affects_publishing(&self) -> bool {
        self.send_filters().is_some()
            || !self.prefixes.is_empty()
            || self.syncs_retained()
            || self.transit
    }

    /// Whether the link has traffic classes or a cap. Such a link keeps little data queued in its
    /// sockets and uses few connections.
    pub fn has_budget(&self) -> bool {
        !self.buffer.classes.is_empty() || self.cap.is_set()
    }

    /// Whether the link sends only the topics that its hub has subscribers for.
    pub fn sends_on_demand(&self) -> bool {
        self.mqtt.as_ref().is_some_and(|mqtt| mqtt.on_demand)
    }

    /// The full name of `mqtt.state_topic` at the remote.
    pub fn state_topic(&self) -> Option<String> {
        Some(format!("{}{}", self.prefixes.remote, self.mqtt.as_ref()?.state_topic.as_ref()?))
    }

    /// Returns the traffic class of a local topic, or `None` for the default class.
    pub fn class_of(&self, topic: &str) -> Option<&Arc<TrafficClass>> {
        let classes = Some(&self.buffer.classes).filter(|classes| !classes.is_empty())?;
        classes.of(topic.strip_prefix(&self.prefixes.local)?)
    }

    /// The number of forwarding connections that each node opens at first; more may be added to
    /// suit the network path. A link with classes or a cap defaults to a single connection, because
    /// priorities apply only within a connection.
    pub fn connections(&self) -> u32 {
        let is_single = self.mqtt.is_some() || (self.pool_size == POOL_UNSET && self.has_budget());
        if is_single { 1 } else { self.pool_size }
    }

    /// Returns the filters whose messages are sent without being asked for. `None` for a cluster
    /// link, whose remote announces its own routes.
    pub fn send(&self) -> Option<&TopicList> {
        self.mqtt.as_ref().map(|mqtt| &mqtt.send).or(self.sink.as_ref().map(|sink| &sink.send))
    }

    /// The `send` setting of any kind of link.
    pub fn send_filters(&self) -> Option<&TopicList> {
        self.send().or(self.send_limit.as_ref())
    }

    /// [`Self::send_limit`] with the local prefix.
    pub fn local_send_limit(&self) -> Option<Vec<TopicFilter>> {
        self.send_limit.as_ref().map(|send| self.prefixes.here(send))
    }

    /// Whether the link's settings and the rule for `$` topics let a local topic leave.
    pub fn may_send(&self, topic: &str) -> bool {
        let rest = topic.strip_prefix(&self.prefixes.local).filter(|rest| !rest.is_empty());
        may_cross(topic, Direction::Out)
            && rest.is_some_and(|rest| self.send_filters().is_none_or(|send| send.matches(rest)))
    }

    /// The in-flight window of one forwarding connection, if it is configured explicitly.
    pub fn inflight(&self) -> Option<u16> {
        let is_set = self.max_inflight != INFLIGHT_UNSET;
        is_set.then(|| u16::try_from(self.max_inflight).unwrap_or(u16::MAX).max(1))
    }
}
