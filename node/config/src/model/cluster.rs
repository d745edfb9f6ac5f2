//! Cluster, Raft and links.

use std::path::PathBuf;
use std::time::Duration;

use super::LinkSeeds;
use crate::declare::{choice, settings};
use crate::scalars::bind;
use crate::setting::Scalar;
use crate::types::{BindAddr, ClusterName, HostPort};
use spanmq_link_protocol::config::Secret;

choice! {
    /// When a SUBACK is sent.
    pub enum SubscribeVisibility {
        /// Once every member with a lease knows the subscription.
        Cluster = "cluster",
        /// Once the client's own node knows the subscription.
        Local = "local",
    }
}

choice! {
    /// How a node without a quorum handles QoS 1 and 2 publishes.
    pub enum MinorityMode {
        /// Like `available` if no majority can be running without the node. Otherwise holds them for
        /// 10 s, and then refuses them.
        Auto = "auto",
        /// Routes them by the last known subscriptions, and acknowledges once all destinations hold
        /// them.
        Available = "available",
        /// Refuses them.
        Strict = "strict",
    }
}

choice! {
    /// The source of truth for the list of links.
    pub enum LinksSource {
        /// The replicated state. Edits of the file are merged into it.
        Runtime = "runtime",
        /// The configuration file. Changes over REST are refused with 409.
        File = "file",
    }
}

settings! {
    /// The cluster this node belongs to.
    pub struct ClusterConfig {
        /// The name by which linked clusters identify this one. Choose a unique name before the
        /// first start: it cannot be changed later, and linked clusters need different names.
        "name" => name: ClusterName = Scalar::blank(),
        /// Address on which the node listens for other members. Port 0 picks a free port.
        "listen" => listen: BindAddr = bind([0, 0, 0, 0], 5370),
        /// Address at which other members reach this node. Defaults to the host of `node.name` and
        /// the port of `cluster.listen`. Set it behind NAT or a port mapping.
        "advertise" => advertise: Option<HostPort> = None,
        /// Create a new cluster with this node as its first member. Set it on one node only.
        "init" => init: bool = false,
        /// Join an existing cluster.
        "join" => join: JoinConfig = JoinConfig::default(),
        /// File that maps members to the addresses to dial instead of their advertised ones. Use it
        /// behind NAT, or to regain a quorum after the members' IP addresses have changed.
        "dial_map" => dial_map: Option<PathBuf> = None,
        /// Your own certificates for the cluster port, instead of those from the built-in cluster
        /// CA.
        "ssl" => ssl: Option<ClusterTlsConfig> = None,
        /// Whether a SUBACK waits until all members know the subscription (`cluster`), or only the
        /// client's node (`local`). Use `local` for faster SUBACKs if subscribers may miss messages
        /// published on other nodes just afterwards.
        "subscribe_visibility" => subscribe_visibility: SubscribeVisibility = SubscribeVisibility::Cluster,
        /// How a node without a quorum handles QoS 1 and 2 publishes. With `auto`, it routes them by
        /// the last known subscriptions only if no majority can be running without it, and otherwise
        /// refuses them (0x83) after 10 s. `available` always routes them, and `strict` always
        /// refuses them, after 1 s. Use `strict` if a firewall between the members rejects connections.
        "minority" => minority: MinorityMode = MinorityMode::Auto,
        /// How long a member may be unreachable before its clients count as disconnected. Their
        /// wills are then published, and their session expiry starts. A node that is cut off
        /// disconnects them after the same time. Lower it for earlier wills, or raise it to ride out
        /// longer outages.
        "lost_after" => lost_after: Duration = Duration::from_secs(60)
            => Duration::from_secs(1)..=Duration::from_secs(86_400),
        /// Overrides when a node without a quorum disconnects its clients. If it is not set, the node
        /// does so once a majority may have been running without it for `cluster.lost_after`. With
        /// `false` it never does; use that if clients have no other node to go to. With `true` it
        /// also does if the missing majority refuses connections, as behind a firewall that rejects.
        "disconnect_when_isolated" => disconnect_when_isolated: Option<bool> = None,
        /// Maximum number of Raft voters; further members are learners. Five voters tolerate two
        /// failures. Raise it if a larger cluster must tolerate more.
        "voters_max" => voters_max: u32 = 5 => 1..=9,
        /// The source of truth for links. With `runtime`, a start or reload applies what has changed
        /// in `cluster.links`, and keeps the changes made over REST. With `file`, every start, but no
        /// reload, replaces the links with those in this node's file, so all members need the same
        /// list, and changes over REST are refused (409). Use `file` to keep links in version control.
        "links_source" => links_source: LinksSource = LinksSource::Runtime,
        /// Links to other clusters; see `cluster.links_source` for when this list applies.
        "links" => links: LinkSeeds = LinkSeeds::default(),
    }
}

settings! {
    /// How to join an existing cluster.
    pub struct JoinConfig {
        /// Addresses of existing members, as `HOST:PORT`. If empty, the node does not join a
        /// cluster.
        "seeds" => seeds: Vec<HostPort> = vec![],
        /// The token from `spanmq cluster token`, or the secret from `spanmq cluster secret`;
        /// literal or `file://PATH`.
        "token" => token: Option<Secret> = None,
        /// How long to keep trying to join before the start fails. Raise it if the other nodes may
        /// start much later.
        "timeout" => timeout: Duration = Duration::from_secs(60),
    }
}

settings! {
    /// Your own certificates for the cluster port.
    pub struct ClusterTlsConfig {
        /// The CA that issued the certificates of all members. Set all three files to use your own
        /// CA instead of the built-in one; the cluster then needs no join token or secret.
        "cacertfile" => cacertfile: Option<PathBuf> = None,
        /// This node's certificate.
        "certfile" => certfile: Option<PathBuf> = None,
        /// The private key of `certfile`.
        "keyfile" => keyfile: Option<PathBuf> = None,
        /// A DNS name that the certificate of every member has as an alternative name. Set it if
        /// the CA issues other certificates too; without it, any of them can join the cluster.
        "member_name" => member_name: Option<String> = None,
    }
}

settings! {
    /// Timing of Raft, which replicates the cluster's state. Use the same values on all members.
    pub struct RaftConfig {
        /// Interval between the leader's heartbeats. It must exceed the round-trip time between
        /// members, so raise it for distant nodes.
        "heartbeat_interval" => heartbeat_interval: Duration = Duration::from_millis(100)
            => Duration::from_millis(10)..=Duration::from_secs(10),
        /// How long a member waits without hearing from the leader before it starts an election,
        /// randomized up to twice this value. Must be at least three heartbeat intervals. Raise it
        /// if a slow network or disk causes needless elections.
        "election_timeout" => election_timeout: Duration = Duration::from_millis(600)
            => Duration::from_millis(30)..=Duration::from_secs(60),
        /// Maximum number of log entries between snapshots. With 0, a snapshot is taken only
        /// when the log is large compared with the state or the free disk space. A number makes a
        /// large state restart sooner, but rewrites it more often.
        "snapshot_after" => snapshot_after_entries: u64 = 0,
    }
}

settings! {
    /// Settings shared by all links.
    pub struct LinksConfig {
        /// How long the routes of an unreachable remote cluster are kept, so that messages for it
        /// are still buffered. `infinity` means as long as the link exists. Set it to stop buffering
        /// in a longer outage. With 0s they expire after `actor_ttl`, as in EMQX.
        "route_hold" => route_hold: crate::types::OrInfinity<Duration> =
            crate::types::OrInfinity::Infinity,
        /// Interval between full route syncs with remotes that need them, and between comparisons
        /// of retained messages (`retained = sync`); 0s turns both off. Raise it to save traffic on
        /// metered lines.
        "resync_interval" => resync_interval: Duration = Duration::from_secs(600),
        /// How long a site may be disconnected before its hub raises an alarm. Raise it, or use 0s
        /// for no alarm, if your sites are often offline.
        "site_absent_after" => site_absent_after: Duration = Duration::from_secs(600),
        /// How long a remote node's route replication actor may be silent before it loses its
        /// routes. Actors send a heartbeat every 10 s. Raise it if a poor line delays heartbeats.
        "actor_ttl" => actor_ttl: Duration = Duration::from_secs(30)
            => Duration::from_millis(100)..=Duration::from_secs(86_400),
        /// Interval at which the leader checks for expired remote actors. It rarely needs changing
        /// outside tests.
        "gc_interval" => gc_interval: Duration = Duration::from_secs(1)
            => Duration::from_millis(50)..=Duration::from_secs(86_400),
        /// Maximum number of routes (subscribed filters) accepted from one remote. Raise it if a
        /// large remote's routes are refused with 0x97. Use the same value on all members.
        "routes_max" => routes_max: u32 = 2_000_000 => 1..=u32::MAX,
        /// Maximum number of route replication actors of one remote, which has one per node. Values
        /// above 256 have no effect. Lower it to restrict a remote that you trust less. Use the
        /// same value on all members.
        "actors_max" => actors_max: u32 = 256 => 1..=u32::MAX,
    }
}
