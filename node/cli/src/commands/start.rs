//! `spanmq start`.

use std::path::PathBuf;

use spanmq_config::{ConfigErrors, Flags, Inputs, Origin, Warning};

use crate::terminal::out;
use crate::terminal::prompt::SecretArg;

/// Starts a node.
///
/// Settings come from built-in defaults, the configuration file, the environment (SPANMQ_A__B sets
/// the key a.b) and flags; later sources override earlier ones. `spanmq config show --effective
/// --origin` shows each effective value and its source.
///
/// A node that has already joined a cluster ignores --init and --join, and logs a notice.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  Try it out on this machine only, without users and rules:
    spanmq start --dev
  Start the first node of a cluster, then add a second one:
    spanmq start --config /etc/spanmq/spanmq.conf --node-name n1@10.0.0.1 --init
    spanmq cluster token
    spanmq start --node-name n2@10.0.0.2 --join 10.0.0.1:5370 --join-token TOKEN")]
pub struct StartArgs {
    /// Configuration file (HOCON); paths in it are relative to its folder
    #[arg(long, value_name = "FILE", env = "SPANMQ_CONFIG")]
    pub config: Option<PathBuf>,
    /// Folder for all data of the node [default: data]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Name of the node, unique in the cluster [default: spanmq@127.0.0.1]
    #[arg(long, value_name = "NAME@HOST")]
    pub node_name: Option<String>,
    /// Name by which linked clusters know this cluster [default: emqxcl]
    #[arg(long, value_name = "NAME")]
    pub cluster_name: Option<String>,
    /// Listen address for MQTT; port 0 picks a free port [default: 0.0.0.0:1883; loopback with
    /// --dev]
    #[arg(long, value_name = "ADDR", help_heading = "Addresses")]
    pub listen_mqtt: Option<String>,
    /// Listen address for MQTT over TLS. Without a configured certificate, the cluster creates one that
    /// its invitations pin
    #[arg(long, value_name = "ADDR", help_heading = "Addresses")]
    pub listen_mqtts: Option<String>,
    /// Listen address for the API and the web UI [default: 127.0.0.1:18083]
    #[arg(long, value_name = "ADDR", help_heading = "Addresses")]
    pub listen_api: Option<String>,
    /// Listen address for cluster traffic [default: 0.0.0.0:5370; loopback with --dev]
    #[arg(long, value_name = "ADDR", help_heading = "Addresses")]
    pub listen_cluster: Option<String>,
    /// Address that other members connect to [default: host of the node name, port of
    /// --listen-cluster]
    #[arg(long, value_name = "ADDR", help_heading = "Addresses")]
    pub advertise_cluster: Option<String>,
    /// Create a new cluster with this node as its first member
    #[arg(long, conflicts_with = "join", help_heading = "Cluster")]
    pub init: bool,
    /// Join the cluster of these members: HOST:PORT, separated by commas
    #[arg(long, value_name = "SEEDS", help_heading = "Cluster")]
    pub join: Option<String>,
    /// Output of `spanmq cluster token` or `spanmq cluster secret`, or file://PATH
    #[arg(long, value_name = "TOKEN", requires = "join", help_heading = "Cluster")]
    pub join_token: Option<SecretArg>,
    /// How long to try to join before giving up [default: 60s]
    #[arg(long, value_name = "TIME", help_heading = "Cluster")]
    pub join_timeout: Option<String>,
    /// File that maps members' addresses to the addresses that this node connects to instead
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub dial_map: Option<PathBuf>,
    /// Allow MQTT clients to connect without credentials
    #[arg(long, help_heading = "Access")]
    pub allow_anonymous: bool,
    /// Allow the API to listen on a non-loopback address without TLS
    #[arg(long, help_heading = "Access")]
    pub insecure: bool,
    /// Development mode: loopback only, anonymous clients, no access rules
    #[arg(long, help_heading = "Access")]
    pub dev: bool,
    /// Serve the web UI from this folder instead of the built-in copy, for UI development
    #[arg(long, value_name = "DIR", hide_short_help = true)]
    pub dashboard_dir: Option<PathBuf>,
    /// Exit when standard input closes, so that the node does not outlive its parent process
    #[arg(long, hide = true)]
    pub exit_with_stdin: bool,
    /// Interval between the leader's heartbeats
    #[arg(long, value_name = "MS", help_heading = "Timing (equal on all members)")]
    pub raft_heartbeat_ms: Option<u64>,
    /// Time without a heartbeat after which a member starts an election
    #[arg(long, value_name = "MS", help_heading = "Timing (equal on all members)")]
    pub raft_election_ms: Option<u64>,
    /// Number of log entries after which a snapshot is taken; 0 decides by the size of the log
    #[arg(long, value_name = "N", help_heading = "Timing (equal on all members)")]
    pub snapshot_after: Option<u64>,
    /// Time without a heartbeat after which a linked cluster's replication actor expires
    #[arg(long, value_name = "MS", help_heading = "Timing (equal on all members)")]
    pub link_actor_ttl_ms: Option<u64>,
    /// Interval between two cleanups of expired replication actors
    #[arg(long, value_name = "MS", help_heading = "Timing (equal on all members)")]
    pub gc_interval_ms: Option<u64>,
}

impl StartArgs {
    /// The sources of the configuration: file, environment and flags.
    pub fn inputs(&self) -> Inputs {
        Inputs { file: self.config.clone(), env: environment(), flags: self.flags() }
    }

    /// Converts the arguments to the configuration loader's `Flags`.
    pub(crate) fn flags(&self) -> Flags {
        Flags {
            data_dir: self.data_dir.clone(),
            node_name: self.node_name.clone(),
            cluster_name: self.cluster_name.clone(),
            listen_mqtt: self.listen_mqtt.clone(),
            listen_mqtts: self.listen_mqtts.clone(),
            listen_api: self.listen_api.clone(),
            listen_cluster: self.listen_cluster.clone(),
            advertise_cluster: self.advertise_cluster.clone(),
            init: self.init,
            join: self.join.clone(),
            join_token: self.join_token.as_ref().map(|token| token.0.clone()),
            join_timeout: self.join_timeout.clone(),
            dial_map: self.dial_map.clone(),
            allow_anonymous: self.allow_anonymous,
            insecure: self.insecure,
            dev: self.dev,
            raft_heartbeat_ms: self.raft_heartbeat_ms,
            raft_election_ms: self.raft_election_ms,
            snapshot_after: self.snapshot_after,
            link_actor_ttl_ms: self.link_actor_ttl_ms,
            gc_interval_ms: self.gc_interval_ms,
        }
    }
}

/// The environment variables. Those that are not valid UTF-8 cannot be settings and are skipped.
pub(crate) fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Prints configuration errors and warnings to standard error.
pub fn report(errors: &ConfigErrors) {
    report_warnings(&errors.warnings);
    for error in &errors.errors {
        out::error(Some(&error.origin.to_string()), &error.problem);
    }
}

/// Prints configuration warnings to standard error, for use while logging is not set up.
pub(crate) fn report_warnings(warnings: &[Warning]) {
    for warning in warnings {
        match warning {
            Warning::Advice { key, message, origin: Origin::Default } => {
                out::warning(None, format!("`{key}` {message}"));
            }
            notice if notice.is_notice() => out::notice(notice),
            other => out::warning(None, other),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Cli, Command};
    use clap::Parser;

    fn start(line: &str) -> super::StartArgs {
        let words = format!("spanmq start {line}");
        match Cli::try_parse_from(words.split_whitespace()).unwrap().command {
            Command::Start(args) => *args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn all_start_flags_are_parsed() {
        let args = start(
            "--config f --data-dir d --node-name n@h --cluster-name c --listen-mqtt 127.0.0.1:0 \
             --listen-mqtts 127.0.0.1:0 --listen-api 127.0.0.1:0 --listen-cluster 127.0.0.1:0 --advertise-cluster h:1 \
             --join a:1,b:2 --join-token t0ken --join-timeout 5s --dial-map m --allow-anonymous \
             --insecure --dev --raft-heartbeat-ms 1 --raft-election-ms 2 --snapshot-after 3 \
             --link-actor-ttl-ms 4 --gc-interval-ms 5 --dashboard-dir dist",
        );
        let flags = args.flags();
        assert_eq!(flags.join.as_deref(), Some("a:1,b:2"));
        assert_eq!(flags.gc_interval_ms, Some(5));
        assert!(flags.dev && flags.insecure && flags.allow_anonymous && !flags.init);
        assert!(!format!("{args:?}").contains("t0ken"));
    }

    #[test]
    fn init_and_join_are_refused_together() {
        let words = ["spanmq", "start", "--init", "--join", "a:1"];
        assert_eq!(Cli::try_parse_from(words).unwrap_err().exit_code(), 2);
    }
}
