//! MQTT rules, sessions and retained messages.

use std::time::Duration;

use crate::declare::{choice, settings};
use crate::types::{ByteSize, Lifetime, OrDisabled, OrInfinity};

choice! {
    /// How the member of a shared subscription group that receives a message is chosen.
    pub enum SharedStrategy {
        Random = "random",
        RoundRobin = "round_robin",
        RoundRobinPerGroup = "round_robin_per_group",
        Local = "local",
        Sticky = "sticky",
        HashClientid = "hash_clientid",
        HashTopic = "hash_topic",
    }
}

choice! {
    /// The part of a client certificate that is used as the username.
    pub enum PeerCertAsUsername {
        Disabled = "disabled",
        Cn = "cn",
        Dn = "dn",
    }
}

settings! {
    /// MQTT protocol features, limits and session settings.
    pub struct MqttConfig {
        /// Time limit for a new connection to send CONNECT, apart from its TLS handshake.
        /// Raise it for slow networks.
        "idle_timeout" => idle_timeout: Duration = Duration::from_secs(5)
            => Duration::from_millis(100)..=Duration::from_secs(600),
        /// Maximum packet size; a client that exceeds it is disconnected (0x95). Raise it for
        /// larger messages.
        "max_packet_size" => max_packet_size: ByteSize = ByteSize(1 << 20)
            => ByteSize(64)..=ByteSize(1 << 28),
        /// Take the username from the client's certificate, on listeners with `verify =
        /// verify_peer`: its common name (`cn`) or its whole subject (`dn`). Set it for clients
        /// that log in by certificate instead of a password.
        "peer_cert_as_username" => peer_cert_as_username: PeerCertAsUsername =
            PeerCertAsUsername::Disabled,
        /// Whether a verified certificate logs a client in without a password. If it is not set, that
        /// needs `peer_cert_as_username`, except in a cluster that was upgraded with such clients. Set
        /// it to false to require both a certificate and a password, as EMQX does.
        "peer_cert_as_login" => peer_cert_as_login: Option<bool> = None,
        /// The format of a certificate's subject, for `dn` and `${cert_subject}`: `C=DE, O=Works,
        /// CN=dev1` (`spanmq`), or `CN=dev1,O=Works,C=DE` with the attribute names of `mosquitto`
        /// or `emqx`. Change it to keep the usernames and rules from one of those brokers.
        "cert_subject_format" => cert_subject_format: CertSubjectFormat = CertSubjectFormat::Spanmq,
        /// Maximum length of a client ID, in bytes. Lower it to restrict untrusted clients.
        "max_clientid_len" => max_clientid_len_bytes: u32 = 65_535 => 23..=65_535,
        /// Maximum number of levels in a topic or filter. Lower it to restrict untrusted clients.
        "max_topic_levels" => max_topic_levels: u32 = 128 => 1..=65_535,
        /// Maximum topic aliases that a client may define; 0 disables them. Raise it to save
        /// bandwidth for clients that publish to many long topics.
        "max_topic_alias" => max_topic_alias: u16 = 64 => 0..=65_535,
        /// Highest QoS for publishes and subscriptions; a publish above it ends the connection
        /// (0x9B). Lower it to forbid QoS 2, or both 1 and 2.
        "max_qos_allowed" => max_qos_allowed: u8 = 2 => 0..=2,
        /// Maximum unacknowledged QoS 1 and 2 messages per session and direction, also announced as
        /// Receive Maximum. Raise it for more throughput to clients with high latency.
        "max_inflight" => max_inflight: u16 = 32 => 1..=65_535,
        /// Maximum messages queued in memory per session; 0 means no limit. Persistent sessions
        /// queue more on disk. If unset, it is 1,000, but the QoS 1 and 2 messages of a clean session
        /// go beyond that while the node has room. Raise it if subscribers lose QoS 0 messages.
        "max_mqueue_len" => max_mqueue_len: Option<OrInfinity<u32>> = None,
        /// Queue QoS 0 messages for offline clients. Turn it off if such messages are useless when
        /// late.
        "mqueue_store_qos0" => mqueue_store_qos0: bool = true,
        /// Maximum subscriptions per session; 0 means no limit. Raise it for gateways or bridges
        /// that need more.
        "max_subscriptions" => max_subscriptions: OrInfinity<u32> = OrInfinity::Finite(10_000),
        /// Maximum QoS 2 publishes of a client that await PUBREL. One more ends the connection
        /// (0x93), or is refused (0x97; MQTT 3.1.1: disconnected) if `max_inflight` allows more.
        /// For a mosquitto bridge, keep it above its `max_queued_messages` plus
        /// `max_inflight_messages`.
        "max_awaiting_rel" => max_awaiting_rel: u32 = 2_000 => 1..=65_535,
        /// How long the node waits for a connected client's PUBREL before it forgets the QoS 2
        /// packet ID. Raise it for clients on very slow lines.
        "await_rel_timeout" => await_rel_timeout: Duration = Duration::from_secs(300)
            => Duration::from_secs(1)..=Duration::from_secs(86_400),
        /// Whether clients may publish retained messages. If false, such a publish ends the
        /// connection (0x9A). To only ignore the retain flag, use `retainer.enable`.
        "retain_available" => retain_available: bool = true,
        /// Whether clients may subscribe with wildcards. If false, such filters get SUBACK 0xA2.
        "wildcard_subscription" => wildcard_subscription: bool = true,
        /// Whether clients may use shared subscriptions (`$share/…`). If false, they get SUBACK
        /// 0x9E.
        "shared_subscription" => shared_subscription: bool = true,
        /// How a shared subscription picks the member that receives a message. Use `hash_clientid`
        /// or `hash_topic` to keep a publisher's or topic's messages on one member, or `local`
        /// to prefer the publisher's node. `round_robin_per_group` is the same as `round_robin`.
        "shared_subscription_strategy" => shared_subscription_strategy: SharedStrategy =
            SharedStrategy::RoundRobin,
        /// Session expiry for MQTT 3.1.1 clients without clean session, which cannot set their own.
        /// `limits.session_expiry` caps it. Lower it to remove abandoned sessions sooner. Only if it
        /// is set does it hold when the node is short of room.
        "session_expiry_interval" => session_expiry_interval: Lifetime = Lifetime::DEFAULT,
        /// Expiry of messages whose publisher sets none; with `infinity`, only
        /// `limits.message_expiry` applies. Set it to keep stale messages from reaching clients
        /// that were offline.
        "message_expiry_interval" => message_expiry_interval: OrInfinity<Duration> =
            OrInfinity::Infinity,
        /// Maximum keep-alive in seconds for all clients; it replaces a longer one or none. Only
        /// MQTT 5 clients are told, so an idle older client with a longer keep-alive is
        /// disconnected. Set it to detect dead clients sooner.
        "server_keepalive" => server_keepalive_s: OrDisabled<u16> = OrDisabled::Disabled,
        /// A client is disconnected after being silent for its keep-alive times this factor. Raise
        /// it for devices that ping late.
        "keepalive_multiplier" => keepalive_multiplier: f64 = 1.5 => 1.0..=10.0,
        /// Do not deliver an MQTT 3.1.1 client's own messages back to it, like No Local in MQTT 5.
        /// Turn it on to prevent loops with such clients.
        "ignore_loop_deliver" => ignore_loop_deliver: bool = false,
        /// Keep control characters and Unicode non-characters out of topic names and message
        /// properties: such a message is refused, and such a property removed. Turn it off only if
        /// no subscriber uses libmosquitto, which closes its connection on such a message.
        "refuse_control_characters" => refuse_control_characters: bool = true,
        /// Response Information for MQTT 5 clients that request it; empty sends none. Set it to
        /// give clients a prefix for their response topics.
        "response_information" => response_information: String = String::new(),
    }
}

choice! {
    /// How a client is handled if the only node with its persistent session is unreachable.
    pub enum OrphanMode {
        /// The session resumes on another node. Its old queue is delivered when the first node
        /// returns.
        Resume = "resume",
        /// The client is refused until the node returns.
        Refuse = "refuse",
    }
}

settings! {
    /// How persistent sessions survive the failure of their node, and spread over the nodes.
    pub struct SessionConfig {
        /// Number of nodes that store each persistent session: 1 or 3, the same on all nodes.
        /// Defaults to 3 in a cluster of three or more, otherwise 1. Use 1 to save disk space and
        /// CPU if queues may be lost with their node.
        "copies" => copies: Option<u32> = None,
        /// Bytes per second at which a node fills new copies of its sessions. Lower it if copying
        /// slows client traffic, or raise it to restore redundancy sooner.
        "copy_rate" => copy_rate: ByteSize = ByteSize(64 << 20)
            => ByteSize(64 << 10)..=ByteSize(u64::MAX),
        /// For a session without copies whose node is unreachable: `resume` continues it on another
        /// node and delivers the old queue later, and `refuse` rejects the client (CONNACK 0x88)
        /// until the node returns. Use `refuse` if message order matters more than availability.
        "orphan" => orphan: OrphanMode = OrphanMode::Resume,
        /// Whether homes and MQTT links move to even out the load after a change of membership. A move
        /// makes the home's clients reconnect. `false` on any node turns it off for the cluster;
        /// failovers, drains and `spanmq cluster rebalance` still move homes.
        "balance" => balance: bool = true,
        /// How long balancing waits after a node has joined or returned. While a member is down or
        /// draining, it waits 2.5 times as long. Raise it if restarting a node takes longer. The
        /// probation of a node that keeps failing starts at twice this time.
        "balance_delay" => balance_delay: Duration = Duration::from_secs(10)
            => Duration::from_secs(1)..=Duration::from_secs(86_400),
        /// How many homes a node opens for its persistent sessions; more in a cluster that would
        /// otherwise have fewer than 12. More homes spread more evenly, but cost CPU. With 1, sessions
        /// are not spread. A change applies only to new sessions.
        "homes_per_node" => homes_per_node: u32 = 4 => 1..=64,
        /// How many persistent sessions each home of a node must have before the node opens another.
        "home_size" => home_size: u32 = 100 => 1..=u32::MAX,
    }
}

settings! {
    /// Retained messages.
    pub struct RetainerConfig {
        /// Set to false to ignore the retain flag: such messages are still delivered, but not
        /// stored for new subscribers.
        "enable" => enable: bool = true,
        /// Expiry of retained messages that have none of their own; 0s means never. Set it to clean
        /// up after retired devices.
        "msg_expiry_interval" => msg_expiry_interval: Duration = Duration::ZERO,
        /// Interval between clean-ups of expired retained messages. Lower it to free their memory
        /// sooner.
        "msg_clear_interval" => msg_clear_interval: Duration = Duration::from_secs(60)
            => Duration::from_secs(1)..=Duration::from_secs(86_400),
        /// Maximum payload of a retained message; 0 means no limit, but a message above 8 MiB is
        /// never retained. To retain larger messages, raise it together with
        /// `mqtt.max_packet_size`.
        "max_payload_size" => max_payload_size: ByteSize = ByteSize(1 << 20),
        /// Do not deliver the empty message that deletes a retained message. Turn it on if
        /// subscribers cannot handle empty payloads.
        "stop_publish_clear_msg" => stop_publish_clear_msg: bool = false,
        /// Limits of the retained message store.
        "backend" => backend: RetainerBackendConfig = RetainerBackendConfig::default(),
    }
}

settings! {
    /// Node statistics under `$SYS/brokers/NODE/`. New subscribers receive the latest values.
    pub struct SysTopicsConfig {
        /// Interval at which statistics are published; link states are also published when they
        /// change. Lower it for fresher values. 0s turns off all `$SYS` topics, including client
        /// events.
        "sys_msg_interval" => sys_msg_interval: Duration = Duration::from_secs(60)
            => Duration::ZERO..=Duration::from_secs(86_400),
        /// Client events.
        "sys_event_messages" => sys_event_messages: SysEventsConfig = SysEventsConfig::default(),
    }
}

settings! {
    /// Client events, published under `$SYS/brokers/NODE/clients/ID/`.
    pub struct SysEventsConfig {
        /// Set to false to publish no client events.
        "enable" => enable: bool = true,
        /// Publish `$SYS/brokers/NODE/clients/ID/connected`.
        "client_connected" => client_connected: bool = true,
        /// Publish `$SYS/brokers/NODE/clients/ID/disconnected`.
        "client_disconnected" => client_disconnected: bool = true,
    }
}

settings! {
    /// Limits of the retained store.
    pub struct RetainerBackendConfig {
        /// Maximum number of retained messages in the cluster; 0 means no limit. Raise it if you
        /// retain more topics. Use the same value on all members.
        "max_retained_messages" => max_retained_messages: u64 = 1_000_000,
        /// Maximum total size of retained messages. Every node needs about five times as much disk
        /// space for them. Use the same value on all members.
        "max_retained_bytes" => max_retained_bytes: ByteSize = ByteSize(1 << 30),
        /// Size of the newest retained payloads that stay in memory; older ones of 256 bytes or
        /// more move to disk. Raise it if the disk is slow and memory is plentiful.
        "cache_size" => cache_size: ByteSize = ByteSize(4 << 20),
    }
}

choice! {
    /// The broker whose format is used for a certificate's subject.
    pub enum CertSubjectFormat {
        Spanmq = "spanmq",
        Mosquitto = "mosquitto",
        Emqx = "emqx",
    }
}
