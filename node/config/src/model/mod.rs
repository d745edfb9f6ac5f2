//! The sections of the configuration, one struct per component.

mod access;
mod cluster;
mod dashboard;
mod limits;
mod links;
mod listeners;
mod mqtt;
mod services;

pub use access::*;
pub use cluster::*;
pub use dashboard::*;
pub use limits::*;
pub use links::*;
pub use listeners::*;
pub use mqtt::*;
pub use services::*;

use std::path::PathBuf;
use std::time::Duration;

use crate::declare::{choice, settings};
use crate::setting::Scalar;
use crate::types::{HostPort, NodeName, OrInfinity};

choice! {
    /// Which failures an acknowledged message survives.
    pub enum Durability {
        /// Messages are not written to disk, and are lost when their node stops.
        Memory = "memory",
        /// Messages are written before the acknowledgement, and survive `kill -9` of all nodes.
        Local = "local",
        /// Messages are synced before the acknowledgement, and survive a power loss.
        LocalFsync = "local_fsync" | "local+fsync",
    }
}

settings! {
    /// All settings of one node.
    pub struct Config {
        /// The node's name, data folder and threads.
        "node" => node: NodeConfig = NodeConfig::default(),
        /// The cluster that the node belongs to, and that cluster's links.
        "cluster" => cluster: ClusterConfig = ClusterConfig::default(),
        /// Which failures an acknowledged message survives: none (`memory`), a crash of all nodes
        /// (`local`), or also a power loss (`local_fsync`). Use `local_fsync` if safety matters
        /// more than latency, and `memory` if queued messages may be lost at a restart.
        "durability" => durability: Durability = Durability::Local,
        /// With `durability = local`, how long after a write the node syncs it to disk in the
        /// background. A power loss takes the messages of about this last period. Raise it to spare
        /// an SD card; `infinity` leaves it to the operating system.
        "sync_interval" => sync_interval: OrInfinity<Duration> =
            OrInfinity::Finite(Duration::from_secs(1)),
        /// MQTT listeners by kind and name.
        "listeners" => listeners: Listeners = Listeners::default(),
        /// MQTT protocol features, limits and session settings.
        "mqtt" => mqtt: MqttConfig = MqttConfig::default(),
        /// How persistent sessions survive the failure of their node.
        "session" => session: SessionConfig = SessionConfig::default(),
        /// Retained messages.
        "retainer" => retainer: RetainerConfig = RetainerConfig::default(),
        /// Node statistics and client events, published under `$SYS/`.
        "sys_topics" => sys_topics: SysTopicsConfig = SysTopicsConfig::default(),
        /// The authenticators for MQTT clients, tried in this order. Add entries for user files, an
        /// HTTP service or JWT.
        "authentication" => authentication: Vec<Authenticator> = vec![],
        /// Settings for all authenticators.
        "authentication_settings" => authentication_settings: AuthenticationSettings =
            AuthenticationSettings::default(),
        /// Access rules for the publishes and subscriptions of MQTT clients.
        "authorization" => authorization: AuthorizationConfig = AuthorizationConfig::default(),
        /// Bans, which keep clients from connecting.
        "banned" => banned: BannedConfig = BannedConfig::default(),
        /// Bans clients that connect too often. Each node counts connects separately, and a ban
        /// applies to all nodes.
        "flapping_detect" => flapping_detect: FlappingDetect = FlappingDetect::default(),
        /// The cache of the certificate revocation lists that `enable_crl_check` fetches.
        "crl_cache" => crl_cache: CrlCache = CrlCache::default(),
        /// Keys of the management API.
        "api_key" => api_key: ApiKeyConfig = ApiKeyConfig::default(),
        /// Management API and web UI.
        "dashboard" => dashboard: DashboardConfig = DashboardConfig::default(),
        /// Settings shared by all links.
        "links" => links: LinksConfig = LinksConfig::default(),
        /// Timing of Raft, which replicates the cluster's state. Use the same values on all
        /// members.
        "raft" => raft: RaftConfig = RaftConfig::default(),
        /// Limits that protect the node.
        "limits" => limits: LimitsConfig = LimitsConfig::default(),
        /// Log output.
        "log" => log: LogConfig = LogConfig::default(),
        /// Admit MQTT clients without credentials. Access rules still apply to them. Turn it on for
        /// trusted networks or public data.
        "allow_anonymous" => allow_anonymous: bool = false,
        /// Allow the management API to serve plain HTTP on addresses other than loopback. Use it
        /// only on a trusted network or behind a TLS proxy.
        "insecure" => insecure: bool = false,
        /// Development mode for trying SpanMQ on one machine: listens on loopback only, admits
        /// anonymous clients, and needs no access rules.
        "dev" => dev: bool = false,
    }
}

settings! {
    /// The node's name, data folder and threads.
    pub struct NodeConfig {
        /// `NAME@HOST`, unique in the cluster. Other members connect to `HOST` unless
        /// `cluster.advertise` is set, so change it for any cluster that spans machines.
        "name" => name: NodeName = Scalar::blank(),
        /// Folder for all data of the node; created with mode 0700.
        "data_dir" => data_dir: PathBuf = PathBuf::from("data"),
        /// Number of threads that serve MQTT clients; 0 means one per core, but at most one for each
        /// 32 MB of `limits.memory_bytes`. Lower it to leave cores to other programs.
        "workers" => workers: u32 = 0 => 0..=64,
        /// The node's availability zone or rack. Set it so that the copies of a session are placed
        /// in different zones where possible.
        "zone" => zone: Option<String> = None,
    }
}

choice! {
    /// The format of log lines.
    pub enum LogFormatter {
        /// Human-readable text, coloured on a terminal.
        Text = "text",
        /// One JSON object per line.
        Json = "json",
    }
}

choice! {
    /// The minimum severity that is logged.
    pub enum LogLevel {
        Error = "error" | "critical" | "alert" | "emergency",
        Warn = "warn" | "warning",
        Info = "info" | "notice",
        Debug = "debug" | "all",
        Trace = "trace",
    }
}

settings! {
    /// Log output.
    pub struct LogConfig {
        /// The log on standard error.
        "console" => console: ConsoleLogConfig = ConsoleLogConfig::default(),
    }
}

settings! {
    /// The log on standard error.
    pub struct ConsoleLogConfig {
        /// Set to false to turn logging off.
        "enable" => enable: bool = true,
        /// The minimum severity that is logged. Use `debug` for troubleshooting; a reload applies
        /// the change.
        "level" => level: LogLevel = LogLevel::Info,
        /// The format of log lines. Use `json` for a log collector.
        "formatter" => formatter: LogFormatter = LogFormatter::Text,
    }
}

impl Config {
    /// Returns the default configuration. With `dev`, all listeners bind to loopback.
    pub fn defaults(dev: bool) -> Self {
        let mut config = Self::default();
        if dev {
            let loopback = std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
            for listener in config.listeners.tcp.values_mut() {
                listener.bind.0.set_ip(loopback);
            }
            config.cluster.listen.0.set_ip(loopback);
        }
        config
    }

    /// Returns the address at which other members reach this node. `port` is the actual cluster
    /// port, which differs from the configured one if that is 0.
    pub fn advertised(&self, port: u16) -> HostPort {
        let own = || HostPort { host: self.node.name.host().to_owned(), port };
        self.cluster.advertise.clone().unwrap_or_else(own)
    }
}
