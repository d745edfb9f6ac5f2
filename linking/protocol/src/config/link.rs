//! One link, checked (docs/linking.md).

use std::sync::Arc;

use super::{
    BufferConfig, Cap, Compression, MqttOptions, Prefixes, ResourceOpts, Secret, Servers, Sink,
    Span, SslConfig, TcpOpts, TopicList, TrafficClass,
};
use crate::binding::InboundRule;

/// `max_inflight` of a link that leaves it to the path. A number, as EMQX has one there and 0.1.0 has
/// stored it with every link.
pub const INFLIGHT_UNSET: u32 = 32;

/// `pool_size` of a link that leaves it to the path, for the same reasons.
pub const POOL_UNSET: u32 = 8;

/// A valid link. Made by [`super::parse_create`], [`super::parse_update`] or
/// [`super::parse_stored`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkConfig {
    /// Name of the link and of the remote cluster.
    pub name: String,
    /// Default: true.
    pub enable: bool,
    pub server: Servers,
    /// Prefix of all client ids (W-4). Default: name of this cluster.
    pub clientid: String,
    pub username: Option<String>,
    pub password: Option<Secret>,
    pub ssl: SslConfig,
    /// What this cluster wants to receive; empty = nothing.
    pub topics: TopicList,
    /// With `protocol = mqtt`: this cluster is an ordinary client of the remote.
    pub mqtt: Option<MqttOptions>,
    /// With `protocol = http` or `kafka`.
    pub sink: Option<Arc<Sink>>,
    pub prefixes: Prefixes,
    /// `retained = sync`. Default: off.
    pub syncs_retained: bool,
    /// What came over this link may go on over others. Default: false.
    pub transit: bool,
    pub compression: Compression,
    /// Forwarding connections per node. Default: [`POOL_UNSET`].
    pub pool_size: u32,
    /// Default: 15 s. Used as C-13 says.
    pub retry_interval: Span,
    /// Unacknowledged messages per forwarding connection; 0 works as 1. Default: [`INFLIGHT_UNSET`].
    pub max_inflight: u32,
    pub tcp_opts: Option<TcpOpts>,
    pub resource_opts: ResourceOpts,
    pub buffer: BufferConfig,
    pub cap: Cap,
    /// Who may speak for the remote.
    pub inbound: InboundRule,
    /// Send the publisher's address along (W-55). Default: true.
    pub share_client_address: bool,
    /// Grows with each change (C-12), as other brokers show it. Kept by the server.
    pub ps_actor_incarnation: u64,
}

impl LinkConfig {
    /// Whether it speaks the link protocol.
    pub fn is_cluster_link(&self) -> bool {
        self.mqtt.is_none() && self.sink.is_none()
    }

    /// Whether it has a setting that nodes below feature level 6 would silently ignore.
    pub fn is_extended(&self) -> bool {
        !self.is_cluster_link()
            || !self.prefixes.is_empty()
            || self.syncs_retained
            || self.transit
            || !self.ssl.alpn.is_empty()
    }

    /// Whether it has classes or a cap. Such a link keeps little on its line, and uses few connections.
    pub fn has_budget(&self) -> bool {
        !self.buffer.classes.is_empty() || self.cap.is_set()
    }

    /// Whether it sends only what its hub has subscribers for.
    pub fn sends_on_demand(&self) -> bool {
        self.mqtt.as_ref().is_some_and(|mqtt| mqtt.on_demand)
    }

    /// Why the link is refused, if a member would silently ignore some of its settings. `member_below`
    /// names a member whose release is older than a feature level.
    pub fn too_new(&self, member_below: impl Fn(u32) -> Option<Arc<str>>) -> Option<String> {
        let settings = [
            (8, self.sink.is_some(), "protocol = http or kafka"),
            (6, self.is_extended(), "protocol = mqtt, a prefix, retained, transit or ssl.alpn"),
            (8, self.has_budget() || self.sends_on_demand(), "classes, cap or mqtt.on_demand"),
        ];
        settings.into_iter().filter(|(_, is_used, _)| *is_used).find_map(|(level, _, names)| {
            let (link, node) = (&self.name, member_below(level)?);
            Some(format!(
                "link {link} uses {names}, which node {node} does not know yet; upgrade all nodes first"
            ))
        })
    }

    /// The class of a local topic. None: the default class.
    pub fn class_of(&self, topic: &str) -> Option<&Arc<TrafficClass>> {
        let classes = Some(&self.buffer.classes).filter(|classes| !classes.is_empty())?;
        classes.of(topic.strip_prefix(&self.prefixes.local)?)
    }

    /// Forwarding connections per node, unless the path needs more. Priorities hold only within one
    /// connection.
    pub fn connections(&self) -> u32 {
        let is_single = self.mqtt.is_some() || (self.pool_size == POOL_UNSET && self.has_budget());
        if is_single { 1 } else { self.pool_size }
    }

    /// `send`. None for a cluster link, whose remote says what it wants.
    pub fn send(&self) -> Option<&TopicList> {
        self.mqtt.as_ref().map(|mqtt| &mqtt.send).or(self.sink.as_ref().map(|sink| &sink.send))
    }

    /// The window of one forwarding connection, where somebody has set it.
    pub fn inflight(&self) -> Option<u16> {
        let is_set = self.max_inflight != INFLIGHT_UNSET;
        is_set.then(|| u16::try_from(self.max_inflight).unwrap_or(u16::MAX).max(1))
    }
}
