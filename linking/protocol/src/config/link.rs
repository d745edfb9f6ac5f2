//! One link, checked (docs/linking.md).

use super::{
    BufferConfig, Compression, MqttOptions, Prefixes, ResourceOpts, Secret, Servers, Span,
    SslConfig, TcpOpts, TopicList,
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
    /// Who may speak for the remote.
    pub inbound: InboundRule,
    /// Send the publisher's address along (W-55). Default: true.
    pub share_client_address: bool,
    /// Grows with each change (C-12), as other brokers show it. Kept by the server.
    pub ps_actor_incarnation: u64,
}

impl LinkConfig {
    /// Whether it has a setting that nodes below feature level 6 would silently ignore.
    pub fn is_extended(&self) -> bool {
        self.mqtt.is_some()
            || !self.prefixes.is_empty()
            || self.syncs_retained
            || self.transit
            || !self.ssl.alpn.is_empty()
    }

    /// Why such a link is refused while `node` runs an older release.
    pub fn too_new_for(&self, node: &str) -> String {
        format!(
            "link {} uses protocol = mqtt, a prefix, retained, transit or ssl.alpn, which node {node} does not know yet; upgrade all nodes first",
            self.name
        )
    }

    /// `send` of an MQTT link. Over the link protocol, the remote says what it wants.
    pub fn send(&self) -> Option<&TopicList> {
        self.mqtt.as_ref().map(|mqtt| &mqtt.send)
    }

    /// The window of one forwarding connection, where somebody has set it.
    pub fn inflight(&self) -> Option<u16> {
        let is_set = self.max_inflight != INFLIGHT_UNSET;
        is_set.then(|| u16::try_from(self.max_inflight).unwrap_or(u16::MAX).max(1))
    }
}
