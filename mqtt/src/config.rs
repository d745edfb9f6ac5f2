//! Settings of listeners and connections, as plain values. `node/config` parses them.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use spanmq_segment::DiskSpace;
use spanmq_session::{Limits, SharedStrategy};
use spanmq_state::SecretText;

use crate::rate::Rates;
use crate::rules::ClientRules;

pub use crate::memory::MemoryGauge;

/// The complete configuration of a broker.
#[derive(Debug, Clone)]
pub struct BrokerConfig {
    /// The listeners that accept client connections.
    pub listeners: Vec<ListenerConfig>,
    /// Worker threads. Default: the number of cores.
    pub workers: usize,
    /// Limits of topics, sessions and queues.
    pub limits: Limits,
    /// The MQTT features that clients may use.
    pub rules: ClientRules,
    /// Limits of connections, for all listeners together.
    pub connections: ConnectionLimits,
    /// Location and durability of the session store.
    pub store: StoreConfig,
    /// Interval at which `$SYS` messages are published; zero disables them. Default: 60 s.
    pub sys_interval: Duration,
    /// Which client events are published. Default: none.
    pub client_events: ClientEvents,
    /// Which nodes must see a route before its SUBACK is sent. Default: [`Visibility::Cluster`].
    pub subscribe_visibility: Visibility,
    /// How a node without a lease handles QoS 1/2 publishes. Default: [`Minority::Auto`].
    pub minority: Minority,
    /// How the broker responds to an unauthorized publish. Default: [`DenyAction::Ignore`].
    pub deny_action: DenyAction,
    /// Whether a client with an unauthorized will connects without the will. Default: the client is
    /// refused.
    pub drops_denied_wills: bool,
    /// How a member of a shared group is picked. Default: [`SharedStrategy::RoundRobin`].
    pub shared_strategy: SharedStrategy,
}

impl Default for BrokerConfig {
    fn default() -> Self {
        Self {
            listeners: Vec::new(),
            workers: spanmq_host::cores(),
            limits: Limits::default(),
            rules: ClientRules::default(),
            connections: ConnectionLimits::default(),
            store: StoreConfig::default(),
            sys_interval: Duration::from_secs(60),
            client_events: ClientEvents::default(),
            subscribe_visibility: Visibility::Cluster,
            minority: Minority::Auto,
            deny_action: DenyAction::Ignore,
            drops_denied_wills: false,
            shared_strategy: SharedStrategy::RoundRobin,
        }
    }
}

/// When a SUBACK is sent: `cluster.subscribe_visibility` (docs/guarantees.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    /// Send SUBACK when every member with a lease sees the route.
    Cluster,
    /// Send SUBACK when this node sees the route.
    Local,
}

/// How a node without a quorum handles QoS 1/2 publishes: `cluster.minority` (docs/guarantees.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Minority {
    /// Like [`Self::Available`] if no majority can be running without this node. Otherwise the node
    /// waits ten seconds for a lease, and then refuses publishes like [`Self::Strict`].
    Auto,
    /// After waiting one second for a lease, the node delivers publishes according to the last
    /// known routes.
    Available,
    /// After waiting one second for a lease, the node refuses publishes with 0x83. MQTT 3.1.1 has
    /// no such code, so its clients are disconnected instead, once the node has its lease again.
    Strict,
}

/// The response to an unauthorized publish: `authorization.deny_action`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DenyAction {
    /// QoS 1/2 is acknowledged with 0x87; QoS 0 is dropped silently.
    Ignore,
    /// The client is disconnected with 0x87.
    Disconnect,
}

/// Limits of connections (L4).
#[derive(Debug, Clone)]
pub struct ConnectionLimits {
    /// Maximum total connections; keep it below the file descriptor limit. Default: 1,048,576.
    pub total_max: usize,
    /// Maximum connections that are not authenticated yet. Default: 4,096.
    pub pending_max: usize,
    /// Maximum connections per IP address. Default: 0 (no limit), as many devices may share a NAT.
    pub per_address_max: usize,
    /// Maximum connections accepted per second on all listeners together; the rest wait in the
    /// listen backlog. Default: 0 (no limit).
    pub accept_per_second: u32,
    /// Set while memory is above the high-water mark; most new clients are then refused (L10).
    pub memory_is_high: MemoryGauge,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            total_max: 1_048_576,
            pending_max: 4_096,
            per_address_max: 0,
            accept_per_second: 0,
            memory_is_high: MemoryGauge::default(),
        }
    }
}

impl ConnectionLimits {
    /// The maximum of unauthenticated connections at present. It is lower while memory is high,
    /// because most of them will be refused, and a TLS handshake takes tens of kilobytes.
    pub(crate) fn pending_allowed(&self) -> usize {
        const WHILE_MEMORY_IS_HIGH: usize = 256;
        match self.memory_is_high.is_high() {
            true => self.pending_max.min(WHILE_MEMORY_IS_HIGH),
            false => self.pending_max,
        }
    }
}

/// The transport protocol of a listener.
#[derive(Debug, Clone, Default)]
pub enum Transport {
    /// Plain TCP.
    #[default]
    Tcp,
    /// TLS.
    Tls(TlsConfig),
    /// WebSocket with subprotocol `mqtt`.
    Ws(WsConfig),
    /// WebSocket over TLS.
    Wss(TlsConfig, WsConfig),
}

impl Transport {
    /// The TLS settings, if the transport uses TLS.
    #[must_use]
    pub fn tls(&self) -> Option<&TlsConfig> {
        match self {
            Self::Tcp | Self::Ws(_) => None,
            Self::Tls(tls) | Self::Wss(tls, _) => Some(tls),
        }
    }

    /// `tcp`, `tls`, `ws` or `wss`.
    #[must_use]
    pub fn label(&self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Tls(_) => "tls",
            Self::Ws(_) => "ws",
            Self::Wss(..) => "wss",
        }
    }
}

/// The settings of one listener.
#[derive(Debug, Clone)]
pub struct ListenerConfig {
    /// The listener's name, for logs, metrics and ACL rules `{listener, …}`.
    pub name: Arc<str>,
    /// The address to bind; port 0 picks a free port.
    pub bind: SocketAddr,
    /// The listener's transport: TCP, TLS, WebSocket, or WebSocket over TLS.
    pub transport: Transport,
    /// Largest packet accepted, in bytes, 256–268,435,455. Default: 1 MiB (L1).
    pub packet_bytes_max: u32,
    /// Timeout for the TLS and WebSocket handshakes and CONNECT together. Default: 5 s (L2).
    pub connect_timeout: Duration,
    /// Longest keep-alive granted, in seconds; 0 = no cap (L5). Default: 0.
    pub keep_alive_max_s: u16,
    /// A connection without keep-alive is closed after this much silence. Default: 24 h (L5).
    pub idle_timeout: Duration,
    /// Maximum connections on this listener; 0 = only the total limit applies. Default: 0.
    pub connections_max: usize,
    /// Where the user name comes from. Default: [`UsernameSource::Connect`].
    pub username_from: UsernameSource,
    /// The zone name that `{zone, X}` in ACL rules matches. Default: `default`.
    pub zone: Arc<str>,
    /// Size of the TCP listen backlog; the operating system may cap it. Default: 4,096.
    pub backlog: u32,
    /// Whether `TCP_NODELAY` is set, so that small packets are sent immediately. Default: yes.
    pub nodelay: bool,
    /// `SO_SNDBUF`. Default: the kernel sizes the buffer for each connection.
    pub send_buffer_bytes: Option<usize>,
    /// A socket takes no further output while it has this much that it has not sent yet
    /// (`TCP_NOTSENT_LOWAT`). Default: 128 KiB.
    pub unsent_bytes_max: u32,
    /// If set, connections must start with a PROXY protocol header (version 1 or 2) within this
    /// time. Default: no PROXY protocol.
    pub proxy_timeout: Option<Duration>,
    /// Rate limits. Default: none.
    pub rates: Rates,
    /// Template for the prefix added to all topics of this listener's clients. Default: empty.
    pub mountpoint: Arc<str>,
    /// How the subject of a client's certificate is formatted.
    pub subject_format: SubjectFormat,
}

impl ListenerConfig {
    /// A listener with all defaults.
    #[must_use]
    pub fn new(name: &str, bind: SocketAddr, transport: Transport) -> Self {
        Self {
            name: name.into(),
            bind,
            transport,
            packet_bytes_max: 1024 * 1024,
            connect_timeout: Duration::from_secs(5),
            keep_alive_max_s: 0,
            idle_timeout: Duration::from_secs(24 * 60 * 60),
            connections_max: 0,
            username_from: UsernameSource::Connect,
            zone: "default".into(),
            backlog: 4_096,
            nodelay: true,
            send_buffer_bytes: None,
            unsent_bytes_max: 128 << 10,
            proxy_timeout: None,
            rates: Rates::default(),
            mountpoint: "".into(),
            subject_format: SubjectFormat::Spanmq,
        }
    }
}

/// Where a listener takes the user name from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UsernameSource {
    /// The user name in the CONNECT packet.
    Connect,
    /// Common name of the client certificate; the user name in CONNECT is ignored.
    CertificateCn,
    /// Distinguished name of the client certificate; the user name in CONNECT is ignored.
    CertificateDn,
}

/// The TLS settings of a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsConfig {
    /// The listener's certificate and key, and the trusted certificate authorities.
    pub files: CertificateFiles,
    /// The cluster's certificates, for the clients that ask for them.
    pub cluster: Arc<spanmq_tls::ClusterCertificates>,
    /// Whether client certificates are ignored, optional or required.
    pub clients: ClientCertificates,
    /// The accepted TLS versions; at least one.
    pub versions: Vec<TlsVersion>,
    /// Timeout for the TLS handshake.
    pub handshake_timeout: Duration,
    /// How client certificates are checked for revocation.
    pub revocation: RevocationConfig,
}

/// Where the revocation lists of a listener come from. The default checks nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevocationConfig {
    /// A file with certificate revocation lists.
    pub file: Option<PathBuf>,
    /// Whether to fetch the revocation list from the URL in a client's certificate.
    pub fetches: bool,
}

/// The format of a client certificate's subject: `mqtt.cert_subject_format`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubjectFormat {
    /// Subject attributes in the order of the certificate: `C=DE, O=Works, CN=dev1`.
    Spanmq,
    /// RFC 2253 as OpenSSL writes it: `CN=dev1,O=Works,C=DE`.
    Mosquitto,
    /// RFC 2253 with EMQX's names for some attributes.
    Emqx,
}

/// Whether clients must present a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientCertificates {
    /// No client certificate is requested.
    Ignored,
    /// A certificate is optional, but if presented it must come from a trusted authority.
    Welcome,
    /// Clients without a trusted certificate are refused.
    Required,
}

/// A supported TLS version. Versions before 1.2 are never offered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2 (RFC 5246).
    V1_2,
    /// TLS 1.3 (RFC 8446).
    V1_3,
}

/// A WebSocket endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WsConfig {
    /// Path of the endpoint. Default: `/mqtt`.
    pub path: String,
    /// Origins such as `https://example.org` whose pages may connect; empty = all. Clients other
    /// than browsers send no origin and are always allowed. Default: all.
    pub allowed_origins: Vec<String>,
    /// Whether an empty `allowed_origins` admits only pages from this machine. Default: no.
    pub only_local_origins: bool,
    /// Whether a client must ask for the subprotocol `mqtt` [MQTT-6.0.0-3]. Default: yes.
    pub needs_subprotocol: bool,
    /// Maximum frame size in bytes. Default: only the MQTT packet limit applies.
    pub frame_bytes_max: Option<u64>,
}

impl Default for WsConfig {
    fn default() -> Self {
        Self {
            path: "/mqtt".into(),
            allowed_origins: Vec::new(),
            only_local_origins: false,
            needs_subprotocol: true,
            frame_bytes_max: None,
        }
    }
}

/// How a message for a persistent session is stored before it is acknowledged (docs/guarantees.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Durability {
    /// In memory only.
    Memory,
    /// Written to the journal before the acknowledgement: survives kill -9 of the node.
    #[default]
    Local,
    /// Written to the journal and synced before the acknowledgement: survives power loss.
    LocalFsync,
}

/// The settings of the session store.
#[derive(Debug, Clone, Default)]
pub struct StoreConfig {
    /// How a message must be stored before it is acknowledged.
    pub durability: Durability,
    /// With `durability = memory`, the maximum message bytes to load from a journal left by an
    /// earlier run. If the journal holds more, its home is not served. Default: no limit.
    pub taken_out_max: Option<u64>,
    /// The disk of the journals and of the retained messages. Default: it never fills.
    pub space: DiskSpace,
}

/// The files with a server's certificate, key and trusted authorities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate file, optionally with the issuer chain. Without it, a listener presents the
    /// cluster's certificate.
    pub certificate: Option<PathBuf>,
    /// The private key file.
    pub key: Option<PathBuf>,
    /// The password of the private key, if it is encrypted.
    pub password: Option<SecretText>,
    /// Trusted certificate authorities. Issuers missing from `certificate` are also taken from
    /// here.
    pub authorities: Option<PathBuf>,
}

/// Which client events are published.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientEvents {
    /// Publish an event to `…/connected` when a client connects.
    pub connected: bool,
    /// Publish an event to `…/disconnected` when a client disconnects.
    pub disconnected: bool,
}
