//! The parameters for opening a connection: target, client ID, session options and deadline.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::mqtt::Variant;
use spanmq_link_protocol::reason::Reason;

use super::server::Server;
use super::will::WillFlags;

/// Keep-alive of the link protocol (W-5).
const LINK_KEEPALIVE_S: u16 = 60;
/// Maximum incoming packet size on link protocol connections, which receive only small responses.
const LINK_PACKET_BYTES_MAX: usize = 1 << 20;

#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) link: Arc<LinkConfig>,
    pub(crate) server: Arc<Server>,
    pub(super) client_id: String,
    pub(super) is_link_protocol: bool,
    pub(super) keepalive_s: u16,
    /// Session Expiry Interval in seconds. 0 requests a clean session.
    pub(super) session_expiry_s: u32,
    pub(super) variants: Vec<Variant>,
    pub(super) packet_bytes_max: usize,
    /// The index of the server address to try first.
    pub(super) preferred: Option<usize>,
    /// The only socket address to try, which belongs to the preferred server address.
    pub(super) peer: Option<SocketAddr>,
    /// The topic of the will, if the connection has one.
    pub(super) will_topic: Option<String>,
    pub(super) will_flags: WillFlags,
    deadline: Option<Instant>,
}

impl Login {
    /// Parameters for the persistent session of a link with `protocol = mqtt`.
    pub(crate) fn ordinary(
        link: &Arc<LinkConfig>,
        server: Arc<Server>,
        packet_bytes_max: usize,
    ) -> Self {
        let options = link.mqtt.clone().unwrap_or_default();
        Self {
            link: link.clone(),
            server,
            client_id: link.clientid.clone(),
            is_link_protocol: false,
            keepalive_s: u16::try_from(options.keepalive.as_ms() / 1_000).unwrap_or(u16::MAX),
            session_expiry_s: u32::try_from(options.session_expiry.as_ms() / 1_000)
                .unwrap_or(u32::MAX),
            variants: options.variants(),
            packet_bytes_max,
            preferred: None,
            peer: None,
            will_topic: None,
            will_flags: WillFlags { is_qos_1: true, retain: options.retain },
            deadline: None,
        }
    }

    /// Parameters for a connection that uses the link protocol (W-5).
    pub(crate) fn link_protocol(
        link: &Arc<LinkConfig>,
        server: Arc<Server>,
        client_id: String,
    ) -> Self {
        Self {
            client_id,
            is_link_protocol: true,
            keepalive_s: LINK_KEEPALIVE_S,
            variants: vec![Variant::V5],
            ..Self::ordinary(link, server, LINK_PACKET_BYTES_MAX).clean()
        }
    }

    /// Appends `suffix` to the client ID, so that an extra connection gets its own session. This
    /// does not work with a remote that derives the client ID from the credentials: there the extra
    /// connection takes over the link's session.
    pub(crate) fn with_suffix(self, suffix: &str) -> Self {
        Self { client_id: self.client_id + suffix, ..self }
    }

    /// Raises the size of the packets that are read.
    pub(crate) fn reading_up_to(self, bytes: usize) -> Self {
        Self { packet_bytes_max: self.packet_bytes_max.max(bytes), ..self }
    }

    /// Connects only to `peer`, to which the server address with this index has resolved.
    pub(crate) fn at(self, position: usize, peer: SocketAddr) -> Self {
        Self { preferred: Some(position), peer: Some(peer), ..self }
    }

    /// Requests a clean session, which discards any existing session of this client ID.
    pub(crate) fn clean(self) -> Self {
        Self { session_expiry_s: 0, ..self }
    }

    /// Adds the will for `mqtt.state_topic`, if that is set. Only the link's own connection has it.
    pub(crate) fn with_state_will(self) -> Self {
        Self { will_topic: self.link.state_topic(), ..self }
    }

    /// The same login with a will that asks for less, if the remote has refused it for its will.
    pub(super) fn with_simpler_will(&self, refusal: &Reason) -> Option<Self> {
        let will_flags = self.will_topic.as_ref().and(self.will_flags.after(refusal))?;
        Some(Self { will_flags, ..self.clone() })
    }

    pub(crate) fn without_bridge_bit(mut self) -> Self {
        self.variants.retain(|variant| *variant != Variant::Bridge);
        self
    }

    /// Sets an overall deadline for all connection steps.
    pub(crate) fn within(self, limit: Duration) -> Self {
        Self { deadline: Some(Instant::now() + limit), ..self }
    }

    /// The configured keep-alive, or a longer one if a packet has recently outlasted it.
    pub(super) fn requested_keepalive_s(&self) -> u16 {
        self.server.keep_alive.lock().seconds(Instant::now(), self.keepalive_s)
    }

    /// Time left until the deadline, extended by eight round trips to allow for a slow network.
    pub(crate) fn time_left(&self) -> Duration {
        let grace = *self.server.round_trip.lock() * 8;
        self.deadline
            .map_or(Duration::MAX, |at| (at + grace).saturating_duration_since(Instant::now()))
    }

    /// The client ID under which messages from the remote are published in this cluster.
    pub(crate) fn publisher_id(link: &LinkConfig) -> Arc<str> {
        format!("$link/{}", link.name).into()
    }
}
