//! What the handlers need from the node. `node/src/wiring` implements it.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use spanmq_access::{Action, ClientInfo, Decision, Scratch};
use spanmq_linking::Linking;
use spanmq_mqtt::BrokerHandle;
use spanmq_state::{Applied, Command, NodeId, State};

use crate::audit::AuditLog;
use crate::history::History;

pub use spanmq_api_model::CertificateView;

/// A boxed future that may be awaited on any thread.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The cluster cannot decide now: no leader, or no majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoQuorum;

/// Why a change was not made, or not to anybody's knowledge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotMade {
    /// No leader, or no majority.
    NoQuorum,
    /// The leader's disk is full.
    DiskFull,
    /// It does not fit a log entry.
    TooLarge {
        /// Its encoded size.
        bytes: usize,
        /// What an entry takes.
        limit: usize,
    },
    /// The leader was lost in between: it may be made or not.
    Open,
}

/// Why members or leadership are as before, or may be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotChanged {
    /// What the cluster says to it.
    Refused(String),
    /// It could not be decided.
    NotMade(NotMade),
}

/// What a joining node needs.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinTokenView {
    /// One line of text.
    pub token: String,
    /// Names it.
    pub serial: u32,
    /// Seconds since 1970; `None`: it does not expire.
    pub expires_unix_s: Option<u64>,
}

/// A member as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    /// Raft's number.
    pub id: NodeId,
    /// `NAME@HOST`.
    pub name: Arc<str>,
    /// Whether this node can talk to it (itself: always).
    pub running: bool,
    /// `leader`, `follower`, `learner` or `unknown`.
    pub role: &'static str,
    /// Cluster port.
    pub cluster_addr: Arc<str>,
    /// REST.
    pub api_addr: Arc<str>,
    /// Build.
    pub version: Arc<str>,
}

/// An alarm that a node keeps to itself: the cluster cannot store it now, because a disk is full.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnAlarm {
    /// Such as `disk_full`.
    pub name: &'static str,
    /// For people.
    pub message: &'static str,
    /// Unix milliseconds.
    pub since_ms: u64,
}

/// The process of this node. None where the system does not tell.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProcessView {
    /// Processor time, user and system.
    pub cpu: Option<Duration>,
    /// Memory that is in use.
    pub memory_bytes: Option<u64>,
    /// Open file descriptors.
    pub descriptors: Option<u64>,
    /// How many may be open.
    pub descriptors_max: Option<u64>,
}

/// The rules of a node about who may do what.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RulesView {
    /// What counts when no rule matches: `allow` or `deny`.
    pub no_match: &'static str,
    /// Revision of the cluster's rules that count here, if it has some.
    pub cluster_revision: Option<u64>,
    /// In the order in which they are asked.
    pub files: Vec<RuleFileView>,
}

/// A file of rules, as it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleFileView {
    /// Path.
    pub file: String,
    /// Text.
    pub text: Arc<str>,
}

/// Hashes a password. It takes milliseconds and memory by design.
pub type HashWork = Box<dyn FnOnce(&mut Scratch) + Send>;

/// Passwords of MQTT clients since the node started, by what came of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PasswordsView {
    /// Checked, and right.
    pub right: u64,
    /// Checked, and wrong.
    pub wrong: u64,
    /// Right, as was known from an earlier check.
    pub remembered: u64,
    /// Not checked, as too many waited.
    pub refused: u64,
    /// Waiting now.
    pub waiting: usize,
}

/// Requests to one kind of HTTP service since the node started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthServiceView {
    /// `authentication`, `authorization` or `jwks`.
    pub kind: &'static str,
    /// Got a usable response.
    pub answered: u64,
    /// Got none.
    pub failed: u64,
    /// Refused by the queue.
    pub busy: u64,
    /// Served from the cache.
    pub cached: u64,
    /// Responses evicted from a full cache.
    pub evicted: u64,
    /// Queued now.
    pub waiting: u64,
}

/// The cluster as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterView {
    /// Everybody, by name.
    pub members: Vec<MemberView>,
    /// Who leads, if known.
    pub leader: Option<NodeId>,
    /// Raft term.
    pub term: u64,
    /// Applied index here.
    pub applied: u64,
    /// How many more failures the cluster survives.
    pub failures_tolerated: usize,
    /// Whether all members vote that are to.
    pub settled: bool,
    /// Whether a majority is reachable.
    pub quorum: bool,
}

/// The node behind the API.
pub trait Node: Send + Sync + 'static {
    /// This node's id, name, cluster name.
    fn id(&self) -> NodeId;
    /// `NAME@HOST`.
    fn name(&self) -> Arc<str>;
    /// `cluster.name`.
    fn cluster_name(&self) -> Arc<str>;
    /// The commit that its program was built from.
    fn commit(&self) -> &str;
    /// Whether it serves clients.
    fn ready(&self) -> Result<(), String>;
    /// Alarms that stand on this node and are not in the replicated state.
    fn own_alarms(&self) -> Vec<OwnAlarm>;
    /// Bytes of the process that are in memory, where the system tells.
    fn resident_memory(&self) -> Option<u64>;
    /// What the process uses.
    fn process(&self) -> ProcessView;
    /// Commits commands; the answer comes when this node has applied them.
    fn propose(&self, commands: Vec<Command>) -> BoxFuture<Result<Applied, NotMade>>;
    /// Waits until this node has applied all that was committed when it was called.
    fn barrier(&self) -> BoxFuture<Result<(), NoQuorum>>;
    /// Looks at the replicated state of this node.
    fn read(&self, look: &mut dyn FnMut(&State));
    /// Members and Raft.
    fn cluster(&self) -> ClusterView;
    /// Where sessions are served, and where their copies are.
    fn homes(&self) -> BoxFuture<crate::HomesInfo>;
    /// Homes that this node serves, or that would have too few copies without it.
    fn depending_homes(&self) -> usize;
    /// Asks another node; its API answers with [`crate::answer`].
    fn ask(&self, node: NodeId, question: Vec<u8>) -> BoxFuture<Option<Vec<u8>>>;
    /// A token that lets nodes join for so many seconds, or without end.
    ///
    /// # Errors
    /// Why this cluster has none.
    fn join_token(&self, valid_s: Option<u64>) -> Result<JoinTokenView, String>;
    /// A new cluster secret, or the given one in its plain spelling.
    ///
    /// # Errors
    /// The text is no secret.
    fn cluster_secret(&self, given: Option<&str>) -> Result<String, String>;
    /// Makes this node act on one ban of its replicated state, or on all.
    fn update_bans(&self, name: Option<String>) -> BoxFuture<()>;
    /// Who asks this node's `/readyz`; one for its whole run.
    fn health_checks(&self) -> &crate::HealthChecks;
    /// Removes a member, dead or alive.
    fn remove_member(&self, node: NodeId) -> BoxFuture<Result<(), NotChanged>>;
    /// Lets another voter lead.
    fn transfer_leader(&self, to: Option<NodeId>) -> BoxFuture<Result<(), NotChanged>>;
    /// Linking on this node.
    fn linking(&self) -> Arc<Linking>;
    /// The MQTT side of this node.
    fn broker(&self) -> BrokerHandle;
    /// What the rules of this node say.
    fn check_access(&self, client: &ClientInfo, action: Action, topic: &str) -> Decision;
    /// The rules in force on this node.
    fn access_rules(&self) -> RulesView;
    /// Raft as this node sees it, for the chaos suite (docs/dev/chaos.md).
    #[cfg(feature = "testing")]
    fn debug_state(&self) -> serde_json::Value {
        serde_json::Value::Null
    }
    /// Takes a snapshot and purges the log behind it (N15).
    #[cfg(feature = "testing")]
    fn debug_snapshot(&self) -> BoxFuture<Result<(), NoQuorum>> {
        Box::pin(async { Err(NoQuorum) })
    }
    /// Does the work when its turn comes; few are under way at a time, those for MQTT clients included.
    /// It is not done when the answer is no longer awaited, or when too many wait.
    fn hash(&self, work: HashWork) -> BoxFuture<()>;
    /// Checks of passwords.
    fn passwords(&self) -> PasswordsView;
    /// Requests for HTTP authentication, authorization and JWKS.
    fn auth_services(&self) -> Vec<AuthServiceView> {
        Vec::new()
    }
    /// The audit records of this node; one for its whole run.
    fn audit(&self) -> Arc<AuditLog>;
    /// The recent numbers of this node; one for its whole run.
    fn history(&self) -> Arc<History>;
    /// The certificates that this node presents or trusts.
    fn certificates(&self) -> BoxFuture<Vec<CertificateView>>;
}

impl dyn Node {
    /// What `look` finds in the replicated state, under the lock of [`Node::read`].
    pub(crate) fn get<T>(&self, look: impl Fn(&State) -> T) -> T {
        let mut found = None;
        self.read(&mut |state| found = Some(look(state)));
        found.expect("`read` calls back")
    }
}

/// HTTP to the OpenID provider. It verifies the server's certificate, follows no redirect, and limits
/// time and size.
pub trait ProviderHttp: std::fmt::Debug + Send + Sync {
    /// POST with a form, otherwise GET; gives status and body. Blocks.
    ///
    /// # Errors
    /// Why there is no answer.
    fn call(
        &self,
        url: &str,
        authorization: Option<&str>,
        form: Option<&str>,
    ) -> Result<(u16, Vec<u8>), String>;
}
