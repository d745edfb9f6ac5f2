//! Listeners for MQTT clients.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::declare::{choice, settings};
use crate::scalars::bind;
use crate::types::{BindAddr, ByteSize, OrInfinity, Rate};
use spanmq_link_protocol::config::Secret;

choice! {
    /// Whether the certificate of the other side is verified.
    pub enum TlsVerify {
        VerifyPeer = "verify_peer",
        VerifyNone = "verify_none",
    }
}

choice! {
    /// A version of TLS.
    pub enum TlsVersion {
        V1_3 = "tlsv1.3",
        V1_2 = "tlsv1.2",
    }
}

settings! {
    /// MQTT listeners by kind and name. Only `tcp.default` exists unless configured.
    pub struct Listeners {
        /// Plain TCP.
        "tcp" => tcp: BTreeMap<String, TcpListener> =
            BTreeMap::from([("default".into(), TcpListener::default())]),
        /// TLS.
        "ssl" => ssl: BTreeMap<String, SslListener> = BTreeMap::new(),
        /// WebSocket.
        "ws" => ws: BTreeMap<String, WsListener> = BTreeMap::new(),
        /// WebSocket over TLS.
        "wss" => wss: BTreeMap<String, WssListener> = BTreeMap::new(),
    }
}

settings! {
    /// A plain TCP listener.
    pub struct TcpListener {
        /// Set to false to disable this listener.
        "enable" => enable: bool = true,
        /// Address to listen on. A port alone listens on all addresses.
        "bind" => bind: BindAddr = bind([0, 0, 0, 0], 1883),
        /// Maximum concurrent connections. Set it to reserve capacity for other listeners.
        "max_connections" => max_connections: OrInfinity<u32> = OrInfinity::Infinity,
        /// A prefix for all topics of this listener's clients, such as `${username}/`. Use it to
        /// isolate tenants from each other. `${clientid}` works too, but clients choose their IDs.
        "mountpoint" => mountpoint: String = String::new(),
        /// Rate of new connections per node, such as `1000/s`; further ones wait. Set it to
        /// smooth reconnect storms.
        "max_conn_rate" => max_conn_rate: Rate = Rate::UNSET,
        /// Extra connections allowed once `max_conn_rate` is used up, such as `5000/1h`.
        "max_conn_burst" => max_conn_burst: Rate = Rate::UNSET,
        /// Publish rate of each client, such as `100/s`. Above it, the node pauses reading from the
        /// client and drops nothing. Set it to contain noisy clients.
        "messages_rate" => messages_rate: Rate = Rate::UNSET,
        /// Extra messages allowed once `messages_rate` is used up, such as `5000/1h`. Set it for
        /// clients that occasionally send a backlog.
        "messages_burst" => messages_burst: Rate = Rate::UNSET,
        /// Like `messages_rate`, but in bytes, such as `1MB/s`. Use it if message sizes vary.
        "bytes_rate" => bytes_rate: Rate = Rate::UNSET,
        /// Extra bytes allowed once `bytes_rate` is used up, such as `100MB/1h`.
        "bytes_burst" => bytes_burst: Rate = Rate::UNSET,
        /// Apply the message and byte rates to cluster links and sites too. Turn it on to keep a
        /// remote from flooding this cluster.
        "limit_links" => limit_links: bool = false,
        /// Expect a PROXY protocol header (v1 or v2). Turn it on behind a load balancer that sends
        /// one, so that rules and bans see the client's real address.
        "proxy_protocol" => proxy_protocol: bool = false,
        /// Time limit for the PROXY header. `mqtt.idle_timeout` also applies.
        "proxy_protocol_timeout" => proxy_protocol_timeout: Duration = Duration::from_secs(3),
        /// Socket options.
        "tcp_options" => tcp_options: TcpOptions = TcpOptions::default(),
    }
}

settings! {
    /// A TLS listener.
    pub struct SslListener {
        /// Set to false to disable this listener.
        "enable" => enable: bool = true,
        /// Address to listen on. A port alone listens on all addresses.
        "bind" => bind: BindAddr = bind([0, 0, 0, 0], 8883),
        /// Maximum concurrent connections. Set it to reserve capacity for other listeners.
        "max_connections" => max_connections: OrInfinity<u32> = OrInfinity::Infinity,
        /// A prefix for all topics of this listener's clients, such as `${username}/`. Use it to
        /// isolate tenants from each other. `${clientid}` works too, but clients choose their IDs.
        "mountpoint" => mountpoint: String = String::new(),
        /// Rate of new connections per node, such as `1000/s`; further ones wait. Set it to
        /// smooth reconnect storms.
        "max_conn_rate" => max_conn_rate: Rate = Rate::UNSET,
        /// Extra connections allowed once `max_conn_rate` is used up, such as `5000/1h`.
        "max_conn_burst" => max_conn_burst: Rate = Rate::UNSET,
        /// Publish rate of each client, such as `100/s`. Above it, the node pauses reading from the
        /// client and drops nothing. Set it to contain noisy clients.
        "messages_rate" => messages_rate: Rate = Rate::UNSET,
        /// Extra messages allowed once `messages_rate` is used up, such as `5000/1h`. Set it for
        /// clients that occasionally send a backlog.
        "messages_burst" => messages_burst: Rate = Rate::UNSET,
        /// Like `messages_rate`, but in bytes, such as `1MB/s`. Use it if message sizes vary.
        "bytes_rate" => bytes_rate: Rate = Rate::UNSET,
        /// Extra bytes allowed once `bytes_rate` is used up, such as `100MB/1h`.
        "bytes_burst" => bytes_burst: Rate = Rate::UNSET,
        /// Apply the message and byte rates to cluster links and sites too. Turn it on to keep a
        /// remote from flooding this cluster.
        "limit_links" => limit_links: bool = false,
        /// Expect a PROXY protocol header (v1 or v2). Turn it on behind a load balancer that sends
        /// one, so that rules and bans see the client's real address.
        "proxy_protocol" => proxy_protocol: bool = false,
        /// Time limit for the PROXY header. `mqtt.idle_timeout` also applies.
        "proxy_protocol_timeout" => proxy_protocol_timeout: Duration = Duration::from_secs(3),
        /// Socket options.
        "tcp_options" => tcp_options: TcpOptions = TcpOptions::default(),
        /// Certificates and TLS settings.
        "ssl_options" => ssl_options: ServerTls = ServerTls::default(),
    }
}

settings! {
    /// A WebSocket listener.
    pub struct WsListener {
        /// Set to false to disable this listener.
        "enable" => enable: bool = true,
        /// Address to listen on. A port alone listens on all addresses.
        "bind" => bind: BindAddr = bind([0, 0, 0, 0], 8083),
        /// Maximum concurrent connections. Set it to reserve capacity for other listeners.
        "max_connections" => max_connections: OrInfinity<u32> = OrInfinity::Infinity,
        /// A prefix for all topics of this listener's clients, such as `${username}/`. Use it to
        /// isolate tenants from each other. `${clientid}` works too, but clients choose their IDs.
        "mountpoint" => mountpoint: String = String::new(),
        /// Rate of new connections per node, such as `1000/s`; further ones wait. Set it to
        /// smooth reconnect storms.
        "max_conn_rate" => max_conn_rate: Rate = Rate::UNSET,
        /// Extra connections allowed once `max_conn_rate` is used up, such as `5000/1h`.
        "max_conn_burst" => max_conn_burst: Rate = Rate::UNSET,
        /// Publish rate of each client, such as `100/s`. Above it, the node pauses reading from the
        /// client and drops nothing. Set it to contain noisy clients.
        "messages_rate" => messages_rate: Rate = Rate::UNSET,
        /// Extra messages allowed once `messages_rate` is used up, such as `5000/1h`. Set it for
        /// clients that occasionally send a backlog.
        "messages_burst" => messages_burst: Rate = Rate::UNSET,
        /// Like `messages_rate`, but in bytes, such as `1MB/s`. Use it if message sizes vary.
        "bytes_rate" => bytes_rate: Rate = Rate::UNSET,
        /// Extra bytes allowed once `bytes_rate` is used up, such as `100MB/1h`.
        "bytes_burst" => bytes_burst: Rate = Rate::UNSET,
        /// Apply the message and byte rates to cluster links and sites too. Turn it on to keep a
        /// remote from flooding this cluster.
        "limit_links" => limit_links: bool = false,
        /// Expect a PROXY protocol header (v1 or v2). Turn it on behind a load balancer that sends
        /// one, so that rules and bans see the client's real address.
        "proxy_protocol" => proxy_protocol: bool = false,
        /// Time limit for the PROXY header. `mqtt.idle_timeout` also applies.
        "proxy_protocol_timeout" => proxy_protocol_timeout: Duration = Duration::from_secs(3),
        /// Socket options.
        "tcp_options" => tcp_options: TcpOptions = TcpOptions::default(),
        /// WebSocket settings.
        "websocket" => websocket: WebsocketOptions = WebsocketOptions::default(),
    }
}

settings! {
    /// A WebSocket listener over TLS.
    pub struct WssListener {
        /// Set to false to disable this listener.
        "enable" => enable: bool = true,
        /// Address to listen on. A port alone listens on all addresses.
        "bind" => bind: BindAddr = bind([0, 0, 0, 0], 8084),
        /// Maximum concurrent connections. Set it to reserve capacity for other listeners.
        "max_connections" => max_connections: OrInfinity<u32> = OrInfinity::Infinity,
        /// A prefix for all topics of this listener's clients, such as `${username}/`. Use it to
        /// isolate tenants from each other. `${clientid}` works too, but clients choose their IDs.
        "mountpoint" => mountpoint: String = String::new(),
        /// Rate of new connections per node, such as `1000/s`; further ones wait. Set it to
        /// smooth reconnect storms.
        "max_conn_rate" => max_conn_rate: Rate = Rate::UNSET,
        /// Extra connections allowed once `max_conn_rate` is used up, such as `5000/1h`.
        "max_conn_burst" => max_conn_burst: Rate = Rate::UNSET,
        /// Publish rate of each client, such as `100/s`. Above it, the node pauses reading from the
        /// client and drops nothing. Set it to contain noisy clients.
        "messages_rate" => messages_rate: Rate = Rate::UNSET,
        /// Extra messages allowed once `messages_rate` is used up, such as `5000/1h`. Set it for
        /// clients that occasionally send a backlog.
        "messages_burst" => messages_burst: Rate = Rate::UNSET,
        /// Like `messages_rate`, but in bytes, such as `1MB/s`. Use it if message sizes vary.
        "bytes_rate" => bytes_rate: Rate = Rate::UNSET,
        /// Extra bytes allowed once `bytes_rate` is used up, such as `100MB/1h`.
        "bytes_burst" => bytes_burst: Rate = Rate::UNSET,
        /// Apply the message and byte rates to cluster links and sites too. Turn it on to keep a
        /// remote from flooding this cluster.
        "limit_links" => limit_links: bool = false,
        /// Expect a PROXY protocol header (v1 or v2). Turn it on behind a load balancer that sends
        /// one, so that rules and bans see the client's real address.
        "proxy_protocol" => proxy_protocol: bool = false,
        /// Time limit for the PROXY header. `mqtt.idle_timeout` also applies.
        "proxy_protocol_timeout" => proxy_protocol_timeout: Duration = Duration::from_secs(3),
        /// Socket options.
        "tcp_options" => tcp_options: TcpOptions = TcpOptions::default(),
        /// Certificates and TLS settings.
        "ssl_options" => ssl_options: ServerTls = ServerTls::default(),
        /// WebSocket settings.
        "websocket" => websocket: WebsocketOptions = WebsocketOptions::default(),
    }
}

settings! {
    /// Options of accepted sockets.
    pub struct TcpOptions {
        /// Length of the listen backlog: connections that the OS queues until the node accepts
        /// them. Raise it, together with the OS limit, if many clients connect at once.
        "backlog" => backlog: u32 = 4_096 => 1..=65_535,
        /// Send small packets immediately (`TCP_NODELAY`). Turn it off to trade latency for fewer
        /// packets.
        "nodelay" => nodelay: bool = true,
        /// The kernel's send buffer of each connection (`SO_SNDBUF`). Without it, the kernel sizes
        /// the buffer. A small one slows down clients with a long round trip.
        "sndbuf" => sndbuf: Option<ByteSize> = None,
    }
}

impl ServerTls {
    /// Whether the listener presents the cluster's own certificate.
    #[must_use]
    pub fn is_self_signed(&self) -> bool {
        self.self_signed && self.certfile.is_none() && self.keyfile.is_none()
    }
}

settings! {
    /// Certificates and settings of a TLS server.
    pub struct ServerTls {
        /// The CA that must have issued client certificates. Intermediate certificates that
        /// `certfile` lacks are also taken from this file.
        "cacertfile" => cacertfile: Option<PathBuf> = None,
        /// The server's certificate, optionally followed by its chain.
        "certfile" => certfile: Option<PathBuf> = None,
        /// The private key of `certfile`.
        "keyfile" => keyfile: Option<PathBuf> = None,
        /// Without `certfile`, an MQTT listener presents a certificate that the cluster creates itself.
        /// Invitations pin it, so use it for links and sites. Other clients cannot verify it.
        "self_signed" => self_signed: bool = false,
        /// Password of `keyfile` if it is encrypted, literal or `file://PATH`.
        "password" => password: Option<Secret> = None,
        /// Set to `verify_peer` to check client certificates against `cacertfile` (mutual TLS).
        "verify" => verify: TlsVerify = TlsVerify::VerifyNone,
        /// With `verify_peer`: refuse clients without a certificate. Leave it off if some clients
        /// log in by password only.
        "fail_if_no_peer_cert" => fail_if_no_peer_cert: bool = false,
        /// With `verify_peer`, for MQTT: a file of certificate revocation lists, in PEM or DER, reloaded
        /// when it changes. Use it to lock out individual certificates.
        "crlfile" => crlfile: Option<PathBuf> = None,
        /// With `verify_peer`, for MQTT: fetch the revocation lists that a client's certificate and its CAs
        /// name. Turn it on if your CA publishes such lists; see `crl_cache`.
        "enable_crl_check" => enable_crl_check: bool = false,
        /// Accepted TLS versions. Remove `tlsv1.2` to require TLS 1.3.
        "versions" => versions: Vec<TlsVersion> = vec![TlsVersion::V1_3, TlsVersion::V1_2],
        /// Time limit for the TLS handshake. Raise it for slow devices or networks.
        "handshake_timeout" => handshake_timeout: Duration = Duration::from_secs(15)
            => Duration::from_millis(100)..=Duration::from_secs(600),
    }
}

settings! {
    /// The cache of the certificate revocation lists that `enable_crl_check` fetches.
    pub struct CrlCache {
        /// Interval at which each list is fetched again. Lower it so that revocations take effect
        /// sooner.
        "refresh_interval" => refresh_interval: Duration = Duration::from_secs(900)
            => Duration::from_secs(1)..=Duration::from_secs(365 * 86_400),
        /// Time limit for one fetch. Raise it for large lists or a slow server.
        "http_timeout" => http_timeout: Duration = Duration::from_secs(15)
            => Duration::from_millis(100)..=Duration::from_secs(3_600),
        /// Maximum number of lists per listener. Clients whose list does not fit are refused, so
        /// raise it if your certificates name more lists.
        "capacity" => capacity: u32 = 100 => 1..=100_000,
    }
}

settings! {
    /// Settings of a WebSocket listener.
    pub struct WebsocketOptions {
        /// URL path that clients connect to.
        "mqtt_path" => mqtt_path: String = "/mqtt".into(),
        /// Maximum size of a WebSocket frame. `mqtt.max_packet_size` applies in any case.
        "max_frame_size" => max_frame_size: OrInfinity<ByteSize> = OrInfinity::Infinity,
        /// Refuse clients that do not request the subprotocol `mqtt`. Turn it off for client
        /// libraries that omit it.
        "fail_if_no_subprotocol" => fail_if_no_subprotocol: bool = true,
        /// Accepted `Origin` headers, as `https://HOST`; empty accepts any, or with `dev` those of
        /// this machine. Set it to restrict which websites may connect. Clients other than browsers
        /// send no origin.
        "allowed_origins" => allowed_origins: Vec<String> = vec![],
    }
}

/// The transport of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum ListenerKind {
    Tcp,
    Ssl,
    Ws,
    Wss,
}

impl ListenerKind {
    /// The name as written in the configuration file.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A common view of a listener of any kind.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Listener<'a> {
    pub kind: ListenerKind,
    pub name: &'a str,
    pub enable: bool,
    pub bind: BindAddr,
    pub max_connections: OrInfinity<u32>,
    pub max_conn_rate: Rate,
    pub max_conn_burst: Rate,
    pub messages_rate: Rate,
    pub messages_burst: Rate,
    pub bytes_rate: Rate,
    pub bytes_burst: Rate,
    pub limit_links: bool,
    pub mountpoint: &'a str,
    /// Time limit for the PROXY header; `None` if the PROXY protocol is off.
    pub proxy_protocol: Option<Duration>,
    pub tcp_options: &'a TcpOptions,
    pub tls: Option<&'a ServerTls>,
    pub websocket: Option<&'a WebsocketOptions>,
}

macro_rules! common_view {
    ($kind:ident, $name:expr, $listener:expr, $tls:expr, $websocket:expr) => {
        Listener {
            kind: ListenerKind::$kind,
            name: $name.as_str(),
            enable: $listener.enable,
            bind: $listener.bind,
            max_connections: $listener.max_connections,
            max_conn_rate: $listener.max_conn_rate,
            max_conn_burst: $listener.max_conn_burst,
            messages_rate: $listener.messages_rate,
            messages_burst: $listener.messages_burst,
            bytes_rate: $listener.bytes_rate,
            bytes_burst: $listener.bytes_burst,
            mountpoint: &$listener.mountpoint,
            limit_links: $listener.limit_links,
            proxy_protocol: $listener.proxy_protocol.then_some($listener.proxy_protocol_timeout),
            tcp_options: &$listener.tcp_options,
            tls: $tls,
            websocket: $websocket,
        }
    };
}

impl Listeners {
    /// Returns all listeners, including disabled ones, ordered by kind and name.
    pub fn iter(&self) -> impl Iterator<Item = Listener<'_>> {
        let tcp = self.tcp.iter().map(|(name, l)| common_view!(Tcp, name, l, None, None));
        let ssl =
            self.ssl.iter().map(|(name, l)| common_view!(Ssl, name, l, Some(&l.ssl_options), None));
        let ws =
            self.ws.iter().map(|(name, l)| common_view!(Ws, name, l, None, Some(&l.websocket)));
        let wss = self
            .wss
            .iter()
            .map(|(name, l)| common_view!(Wss, name, l, Some(&l.ssl_options), Some(&l.websocket)));
        tcp.chain(ssl).chain(ws).chain(wss)
    }

    /// The listeners to open.
    pub fn enabled(&self) -> impl Iterator<Item = Listener<'_>> {
        self.iter().filter(|listener| listener.enable)
    }
}
