//! The interface that the handlers need from the node. `node/src/api_port.rs` implements it.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use spanmq_access::{Action, ClientInfo, Decision, HashScheme, Scratch, SlowHashes};
use spanmq_link_protocol::status::ReasonReport;
use spanmq_linking::Linking;
use spanmq_mqtt::BrokerHandle;
use spanmq_queue::backlog::Survey;
use spanmq_queue::loss::LossCounts;
use spanmq_state::{Applied, Command, NodeId, State};

use crate::audit::AuditLog;
use crate::history::History;

pub use spanmq_api_model::CertificateView;
pub use spanmq_api_model::{
    AuthenticatorInfo, AuthorizationCache, AuthorizationSettings, PasswordHashInfo, RuleSourceInfo,
};

/// A boxed future that may be awaited on any thread.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The last survey of a node's backlogs, and its losses since it has started.
#[derive(Debug, Clone, Default)]
pub struct BacklogsView {
    /// The totals, the largest backlogs, and those that end first.
    pub survey: Arc<Survey>,
    /// The acknowledged messages that were lost.
    pub lost: LossCounts,
}

/// The cluster currently has no leader or no majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoQuorum;

/// Why a proposal failed, or why its result is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitError {
    /// No leader, or no majority.
    NoQuorum,
    /// The leader's disk is full.
    DiskFull,
    /// The change is too large for a Raft log entry.
    TooLarge {
        /// The encoded size of the change.
        bytes: usize,
        /// The maximum size of a log entry.
        limit: usize,
    },
    /// The leader was lost before it replied, so the change may or may not have been applied.
    Unknown,
}

/// Why a change of membership or leadership failed, or why its result is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterChangeError {
    /// The cluster refused the change, for this reason.
    Refused(String),
    /// The change could not be committed, or its result is unknown.
    CommitError(CommitError),
}

/// A newly issued join token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinTokenView {
    /// The token as one line of text.
    pub token: String,
    /// The serial number that identifies the token.
    pub serial: u32,
    /// Expiry time in seconds since 1970, or `None` if the token never expires.
    pub expires_unix_s: Option<u64>,
}

/// A member as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    /// The member's Raft ID.
    pub id: NodeId,
    /// Node name in the form `NAME@HOST`.
    pub name: Arc<str>,
    /// Whether this node can reach the member. Always true for this node itself.
    pub running: bool,
    /// `leader`, `follower`, `learner` or `unknown`.
    pub role: &'static str,
    /// Address of the member's cluster port.
    pub cluster_addr: Arc<str>,
    /// Address of the member's REST API.
    pub api_addr: Arc<str>,
    /// SpanMQ version of the member.
    pub version: Arc<str>,
}

/// An alarm that a node holds only in memory, because it reports a problem, such as a full disk,
/// that can keep the cluster from storing it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalAlarm {
    /// Name of the alarm, such as `disk_full`.
    pub name: &'static str,
    /// Human-readable description.
    pub message: String,
    /// Activation time in Unix milliseconds.
    pub since_ms: u64,
}

/// Resource usage of this node's process. A field is `None` if the operating system does not report
/// it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProcessView {
    /// Processor time, user and system.
    pub cpu: Option<Duration>,
    /// Resident memory.
    pub memory_bytes: Option<u64>,
    /// Open file descriptors.
    pub descriptors: Option<u64>,
    /// The limit on open file descriptors.
    pub descriptors_max: Option<u64>,
}

/// The access rules in force on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RulesView {
    /// The decision when no rule matches: `allow` or `deny`.
    pub no_match: &'static str,
    /// Revision of the cluster-wide rules that this node applies, if there are any.
    pub cluster_revision: Option<u64>,
    /// The rule files in evaluation order.
    pub files: Vec<RuleFileView>,
    /// The rules per user and client, unless this node has turned them off.
    pub database: Option<crate::RuleDatabase>,
    /// Likely mistakes in `files`.
    pub warnings: Vec<String>,
}

/// How a node authenticates and authorizes clients, without secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccessSetup {
    /// The authentication chain, in order.
    pub authenticators: Vec<AuthenticatorInfo>,
    /// The rule sources, in order.
    pub sources: Vec<RuleSourceInfo>,
    /// The settings under `authorization`.
    pub settings: AuthorizationSettings,
}

/// A rule file as it was last loaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleFileView {
    /// Path of the file.
    pub file: String,
    /// Content of the file.
    pub text: Arc<str>,
}

/// A password hashing job. It deliberately takes milliseconds and much memory.
pub type HashWork = Box<dyn FnOnce(&mut Scratch) + Send>;

/// Password checks of MQTT clients since the node started, by result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PasswordsView {
    /// Passwords that were verified as correct.
    pub right: u64,
    /// Passwords that were verified as wrong.
    pub wrong: u64,
    /// Correct passwords that were found in the cache of earlier checks.
    pub remembered: u64,
    /// Password checks that were refused because the queue of hashing jobs was full.
    pub refused: u64,
    /// Password checks that currently wait in the queue of hashing jobs.
    pub waiting: usize,
    /// Correct passwords in the cache, including those that other members have verified.
    pub cached: usize,
}

/// How a node hashes and checks the passwords of MQTT users.
#[derive(Debug, Clone)]
pub struct PasswordSetup {
    /// The scheme of new passwords.
    pub scheme: HashScheme,
    /// The slow hashes in the node's user files.
    pub in_files: SlowHashes,
    /// The number of checks that can run at once.
    pub threads: usize,
}

/// Counters of requests to one kind of HTTP auth service since the node started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthServiceView {
    /// `authentication`, `authorization` or `jwks`.
    pub kind: &'static str,
    /// Requests that got a usable response.
    pub answered: u64,
    /// Requests that got no usable response.
    pub failed: u64,
    /// Requests that were not sent because too many others were waiting for the service.
    pub busy: u64,
    /// Requests that were served from the cache.
    pub cached: u64,
    /// Cached responses of the auth service that were evicted because the cache was full.
    pub evicted: u64,
    /// Requests that currently wait for the auth service.
    pub waiting: u64,
}

/// The cluster as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterView {
    /// All members, sorted by name.
    pub members: Vec<MemberView>,
    /// The Raft leader, if known.
    pub leader: Option<NodeId>,
    /// Raft term.
    pub term: u64,
    /// The last Raft index that this node has applied.
    pub applied: u64,
    /// How many more node failures the cluster can tolerate.
    pub failures_tolerated: usize,
    /// Whether all due promotions to Raft voter are complete.
    pub settled: bool,
    /// Names the voters that are restored and do not vote yet, and says what to do about it.
    pub election_advice: Option<String>,
    /// Whether a majority is reachable.
    pub quorum: bool,
}

/// The node that the API runs on.
pub trait Node: Send + Sync + 'static {
    /// This node's Raft ID.
    fn id(&self) -> NodeId;
    /// This node's name, in the form `NAME@HOST`.
    fn name(&self) -> Arc<str>;
    /// The cluster's name (`cluster.name`).
    fn cluster_name(&self) -> Arc<str>;
    /// The commit that this program was built from.
    fn commit(&self) -> &str;
    /// `Ok` if the node is ready to serve clients, otherwise the reason why not.
    fn ready(&self) -> Result<(), String>;
    /// This node's active alarms that are not in the replicated state.
    fn local_alarms(&self) -> Vec<LocalAlarm>;
    /// The settings in force on this node, with secrets masked.
    fn settings(&self) -> serde_json::Value {
        serde_json::Value::Null
    }
    /// The latest warnings and errors of this node's log.
    fn warnings(&self) -> serde_json::Value {
        serde_json::Value::Null
    }
    /// Resident memory of the process in bytes, if the operating system reports it.
    fn resident_memory(&self) -> Option<u64>;
    /// Resource usage of the process.
    fn process(&self) -> ProcessView;
    /// Measures what uses this node's memory and disk.
    fn usage(&self) -> BoxFuture<crate::NodeUsage>;
    /// Commits `commands` through Raft, and resolves once this node has applied them.
    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Applied, CommitError>>;
    /// Waits until this node has applied all entries that were committed at the time of the call.
    fn barrier(&self) -> BoxFuture<Result<(), NoQuorum>>;
    /// Calls `look` with this node's copy of the replicated state.
    fn read(&self, look: &mut dyn FnMut(&State));
    /// The members and the Raft status, as this node sees them.
    fn cluster(&self) -> ClusterView;
    /// The primary and the copies of each home.
    fn homes(&self) -> BoxFuture<crate::HomesInfo>;
    /// The moves that would even out the load, and the command that starts them. There is no command
    /// if a plan is running or nothing can move.
    fn plan_rebalance(&self) -> BoxFuture<(crate::BalancingInfo, Option<Command>)>;
    /// Number of homes that depend on this node: it is their primary, or they would have too few
    /// mirrors without it.
    fn dependent_homes(&self) -> usize;
    /// Whether other nodes have copies of this node's link buffers.
    fn has_link_copies(&self) -> bool;
    /// Sends an encoded internal API request to a peer, which handles it with [`crate::answer`],
    /// and returns the response.
    fn ask(&self, node: NodeId, question: Vec<u8>) -> BoxFuture<Option<Vec<u8>>>;
    /// Issues a join token that is valid for `valid_s` seconds, or forever if that is `None`.
    ///
    /// # Errors
    /// The reason why this cluster does not use join tokens.
    fn join_token(&self, valid_s: Option<u64>) -> Result<JoinTokenView, String>;
    /// Returns `given` in canonical form, or generates a new cluster secret.
    ///
    /// # Errors
    /// If `given` is not a valid cluster secret.
    fn cluster_secret(&self, given: Option<&str>) -> Result<String, String>;
    /// Makes this node enforce the current replicated state of the ban `name`, or of all bans.
    fn update_bans(&self, name: Option<String>) -> BoxFuture<()>;
    /// The number of bans that this node enforces at `now_s`, without a pass over them.
    fn active_bans(&self, now_s: u64) -> usize;
    /// The tracker of `/readyz` polls. Every call returns the same instance.
    fn health_checks(&self) -> &crate::HealthChecks;
    /// The logins that this node has granted without a quorum.
    fn local_logins(&self) -> &crate::LocalLogins;
    /// Removes a member from the cluster, whether or not it is running.
    fn remove_member(&self, node: NodeId) -> BoxFuture<Result<(), ClusterChangeError>>;
    /// Transfers Raft leadership to another voter.
    fn transfer_leader(&self, to: Option<NodeId>) -> BoxFuture<Result<(), ClusterChangeError>>;
    /// This node's cluster linking subsystem.
    fn linking(&self) -> Arc<Linking>;
    /// This node's MQTT broker.
    fn broker(&self) -> BrokerHandle;
    /// Evaluates this node's access rules for a client, an action and a topic.
    fn check_access(&self, client: &ClientInfo, action: Action, topic: &str) -> Decision;
    /// The first denial that keeps some messages from an allowed subscription to a plain filter.
    fn narrowing(
        &self,
        _client: (&ClientInfo, Option<&spanmq_access::Grant>),
        _qos: u8,
        _filter: &str,
    ) -> Option<Decision> {
        None
    }
    /// The access rules in force on this node.
    fn access_rules(&self) -> RulesView;
    /// The authenticators, rule sources and authorization settings of this node.
    fn access_setup(&self) -> AccessSetup {
        AccessSetup::default()
    }
    /// Forgets the cached decisions of HTTP rule sources.
    fn clear_authorization_cache(&self) {}
    /// Waits until this node enforces the rule sets of its replicated state, also on the existing
    /// subscriptions.
    fn enforce_rule_sets(&self) -> BoxFuture<()>;
    /// The scheme of imported password hashes (`password_hash_algorithm`).
    fn import_scheme(&self) -> HashScheme;
    /// Whether one of this node's user files lists the MQTT user, which overrides that of the cluster.
    fn has_file_user(&self, _user_id: &str) -> bool {
        false
    }
    /// How this node hashes and checks the passwords of MQTT users.
    fn password_setup(&self) -> PasswordSetup {
        PasswordSetup { scheme: HashScheme::Argon2id, in_files: SlowHashes::default(), threads: 1 }
    }
    /// This node's Raft status, for the chaos suite (docs/dev/chaos.md).
    #[cfg(feature = "testing")]
    fn debug_state(&self) -> serde_json::Value {
        serde_json::Value::Null
    }
    /// Takes a Raft snapshot and purges the log entries that it covers (N15).
    #[cfg(feature = "testing")]
    fn debug_snapshot(&self) -> BoxFuture<Result<(), NoQuorum>> {
        Box::pin(async { Err(NoQuorum) })
    }
    /// Queues a hashing job. Only a few run at a time, including those for MQTT clients. The job is
    /// skipped if the future is dropped or the queue is full.
    fn hash(&self, work: HashWork) -> BoxFuture<()>;
    /// What waits in this node's queues, and what they have lost.
    fn backlogs(&self) -> BacklogsView {
        BacklogsView::default()
    }
    /// Counters of password checks for MQTT clients.
    fn passwords(&self) -> PasswordsView;
    /// Counters of requests for HTTP authentication, authorization and JWKS.
    fn auth_services(&self) -> Vec<AuthServiceView> {
        Vec::new()
    }
    /// This node's audit log. Every call returns the same instance.
    fn audit(&self) -> Arc<AuditLog>;
    /// This node's metric history. Every call returns the same instance.
    fn history(&self) -> Arc<History>;
    /// The certificates that this node presents or trusts.
    fn certificates(&self) -> BoxFuture<Vec<CertificateView>>;
    /// The same as of a few seconds ago, without reading a file.
    fn recent_certificates(&self) -> Vec<CertificateView>;
    /// A warning if this node's configuration file has other settings for a link than the cluster.
    fn link_file_warning(&self, link: &str) -> Option<ReasonReport>;
}

impl dyn Node {
    /// Runs `look` on the replicated state under the lock of [`Node::read`], and returns its
    /// result.
    pub(crate) fn get<T>(&self, look: impl Fn(&State) -> T) -> T {
        let mut found = None;
        self.read(&mut |state| found = Some(look(state)));
        found.expect("`read` always calls its closure")
    }
}

/// The HTTP client for the OpenID provider. It verifies the server's certificate, follows no
/// redirects, and limits response time and size.
pub trait ProviderHttp: std::fmt::Debug + Send + Sync {
    /// Sends a POST if `form` is given, otherwise a GET, and returns the status and body. This call
    /// blocks.
    ///
    /// # Errors
    /// The reason why no response was received.
    fn call(
        &self,
        url: &str,
        authorization: Option<&str>,
        form: Option<&str>,
    ) -> Result<(u16, Vec<u8>), String>;
}
