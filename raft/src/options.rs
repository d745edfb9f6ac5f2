//! Startup options of a Raft node.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use spanmq_port::{ClusterSecret, Credentials, DialMap, JoinToken, PortTuning};

use spanmq_state::command::FEATURES;

use crate::fatal::FatalHook;

/// Default lease duration. This is how long the other nodes wait for an unresponsive lease holder.
pub const LEASE: Duration = Duration::from_secs(3);
/// Default for how long a member may lag in applying the log before its lease is not renewed.
pub const LAG_MAX: Duration = Duration::from_secs(1);

/// How a node with an empty data directory gets a cluster. If the directory already belongs to a
/// cluster, the mode is ignored and a notice is logged (J6).
#[derive(Debug, Clone, Default)]
pub enum StartMode {
    /// `--init`: make a new cluster, of which this node is the first member.
    Init,
    /// `--join`: contact the seed nodes in turn until one admits this node.
    Join {
        /// `host:port` of the seeds' cluster ports. The list may include this node.
        seeds: Vec<String>,
        /// Join token from `spanmq cluster token`. Not needed with `--dev` or operator-provided
        /// certificates.
        token: Option<JoinToken>,
        /// Join timeout. `None`: retry forever.
        timeout: Option<Duration>,
    },
    /// Wait for [`RaftNode::init_cluster`](crate::RaftNode::init_cluster).
    #[default]
    Wait,
}

/// How the cluster port is protected.
#[derive(Debug, Clone, Default)]
pub enum PortSecurity {
    /// TLS with the cluster's own CA, which `--init` creates and joining nodes obtain with a join
    /// token.
    #[default]
    ClusterCa,
    /// TLS with certificates provided by the operator.
    Given(Arc<Credentials>),
    /// `--dev`: plain text between loopback addresses.
    Dev,
}

/// The details that this node announces to the cluster, in addition to its cluster address.
#[derive(Debug, Clone)]
pub struct Announcement {
    /// `host:port` of the REST API, as other nodes reach it.
    pub api_addr: String,
    /// `scheme://host:port` of the MQTT listeners.
    pub mqtt_addrs: Vec<String>,
    /// The software version, for display only.
    pub version: String,
    /// The highest feature level that this build supports.
    pub features: u32,
}

impl Default for Announcement {
    fn default() -> Self {
        Self {
            api_addr: String::new(),
            mqtt_addrs: Vec::new(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            features: FEATURES,
        }
    }
}

/// Size, timing and queue limits for batching proposals.
#[derive(Debug, Clone)]
pub struct BatchLimits {
    /// Maximum number of commands in one entry. Default: 4,096.
    pub ops: usize,
    /// Maximum encoded size of an entry, unless a single proposal is larger. Default: 1 MiB.
    pub bytes: usize,
    /// Maximum encoded size of a single proposal. Default: 8 MiB.
    pub proposal_bytes: usize,
    /// Minimum interval between batches of proposals while one is in flight, unless the next batch
    /// is full. The leader also leaves this interval between the log entries it appends. Default: 5
    /// ms.
    pub gather: Duration,
    /// How long a node may defer a proposal that nobody waits for. Default: 1 s.
    pub defer: Duration,
    /// Replaces `defer` for retained writes in a cluster, where other members may want to read them.
    /// Default: 250 ms.
    pub defer_retained: Duration,
    /// Maximum number of batches in flight. Default: 8.
    pub in_flight: usize,
    /// Maximum number of queued commands. Default: 262,144.
    pub waiting_ops: usize,
    /// Maximum encoded size of all queued proposals. Default: 64 MiB.
    pub waiting_bytes: usize,
}

impl Default for BatchLimits {
    fn default() -> Self {
        Self {
            ops: 4_096,
            bytes: 1 << 20,
            proposal_bytes: 8 << 20,
            gather: Duration::from_millis(5),
            defer: Duration::from_secs(1),
            defer_retained: Duration::from_millis(250),
            in_flight: 8,
            waiting_ops: 262_144,
            waiting_bytes: 64 << 20,
        }
    }
}

/// Startup options of a Raft node.
#[derive(Debug, Clone)]
pub struct RaftOptions {
    /// The node's data directory; Raft's files are in its folder `raft`.
    pub data_dir: PathBuf,
    /// The node's name, as `NAME@HOST`.
    pub node_name: String,
    /// The cluster's name, from the setting `cluster.name`.
    pub cluster_name: String,
    /// Where the cluster port listens; port 0 = any free one.
    pub listen: SocketAddr,
    /// The `host:port` at which other members dial this node; `None`: the port's own address.
    pub advertise: Option<String>,
    pub start_mode: StartMode,
    pub security: PortSecurity,
    /// The shared secret from which all nodes derive the cluster CA. Default: none; the first node
    /// generates a CA.
    pub secret: Option<ClusterSecret>,
    pub announcement: Announcement,
    pub dial_map: DialMap,
    pub port: PortTuning,
    /// Pause between two heartbeats of the leader. A round trip between members must be shorter.
    /// Default: 150 ms.
    pub heartbeat: Duration,
    /// Maximum time without contact from the leader before a member starts an election. Default: 1
    /// s.
    pub election: Duration,
    /// Log entries after which a snapshot is taken at the latest. Default: 0, which leaves it to the
    /// sizes of the log and the state.
    pub snapshot_after: u64,
    /// Maximum number of voters; further members are learners. Default: 5.
    pub voters_max: usize,
    /// Length of a lease (docs/guarantees.md). Default: 3 s.
    pub lease: Duration,
    /// How long a member may lag in applying the log before its lease is not renewed. Default: 1 s.
    pub lag_max: Duration,
    /// How long after a member's lease expires its routes are removed. Default: 2 s.
    pub gone_after: Duration,
    /// How long a proposal waits for a leader and a quorum. Default: 5 s.
    pub propose_timeout: Duration,
    pub batch: BatchLimits,
    /// Bytes of the newest retained payloads that stay in memory. Default: 4 MiB.
    pub retained_cache_bytes: usize,
    /// The hook that ends the process after a fatal error.
    pub on_fatal: FatalHook,
}

impl RaftOptions {
    /// Options with all defaults.
    pub fn new(
        data_dir: impl Into<PathBuf>,
        node_name: impl Into<String>,
        cluster_name: impl Into<String>,
        listen: SocketAddr,
    ) -> Self {
        Self {
            data_dir: data_dir.into(),
            node_name: node_name.into(),
            cluster_name: cluster_name.into(),
            listen,
            advertise: None,
            start_mode: StartMode::Wait,
            security: PortSecurity::ClusterCa,
            secret: None,
            announcement: Announcement::default(),
            dial_map: DialMap::default(),
            port: PortTuning::default(),
            heartbeat: Duration::from_millis(150),
            election: Duration::from_secs(1),
            snapshot_after: 0,
            voters_max: 5,
            lease: LEASE,
            lag_max: LAG_MAX,
            gone_after: Duration::from_secs(2),
            propose_timeout: Duration::from_secs(5),
            batch: BatchLimits::default(),
            retained_cache_bytes: 4 << 20,
            on_fatal: FatalHook::default(),
        }
    }

    /// Builds openraft's configuration. A follower starts an election after hearing nothing for the
    /// leader lease (openraft's `election_timeout_max`) plus a random time of up to the same
    /// length, so each gets half of [`RaftOptions::election`].
    pub(crate) fn raft_config(&self) -> openraft::Config {
        let heartbeat = ms(self.heartbeat).max(1);
        let longest = (ms(self.election) / 2).max(heartbeat + 2);
        let (snapshot_policy, lag) = match self.snapshot_after {
            0 => (openraft::SnapshotPolicy::Never, 40_000),
            count => (openraft::SnapshotPolicy::LogsSinceLast(count), count.saturating_mul(2)),
        };
        openraft::Config {
            cluster_name: self.cluster_name.clone(),
            heartbeat_interval: heartbeat,
            election_timeout_max: longest,
            election_timeout_min: (longest * 3 / 5).max(heartbeat + 1),
            // A follower that alone loses its leader must not depose it.
            enable_pre_vote: Some(true),
            install_snapshot_timeout: 120_000,
            max_payload_entries: 256,
            replication_lag_threshold: lag.max(1_000),
            snapshot_policy,
            // `compaction` purges the log, because it counts bytes as well as entries.
            max_in_snapshot_log_to_keep: u64::MAX,
            // An append returns after its sync. Replicate it before the next one begins.
            broadcast_submitted_on_append: Some(true),
            // A member goes on storing entries while it installs a snapshot or applies slowly.
            state_machine_channel_size: Some(1 << 16),
            // A restarted leader may be a restored one, which must not stand (`voting`).
            enable_leader_restore: Some(false),
            allow_log_reversion: Some(true),
            removed_leader_step_down: openraft::StepDownPolicy::After(0),
            ..openraft::Config::default()
        }
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openraft_config_is_valid_and_starts_elections_within_the_configured_time() {
        for (heartbeat, election) in
            [(150, 1_000), (10, 30), (10_000, 60_000), (100, 600), (500, 600)]
        {
            let mut options = RaftOptions::new("x", "n1@a", "east", ([127, 0, 0, 1], 0).into());
            options.heartbeat = Duration::from_millis(heartbeat);
            options.election = Duration::from_millis(election);
            let config = options.raft_config().validate().unwrap();
            if election > 3 * heartbeat {
                assert!(config.election_timeout_max * 2 <= election);
            }
        }
    }
}
