//! The ports for authentication and authorization; re-exported by [`crate::ports`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_access::Grant;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{ProtocolVersion, Publisher, QoS};
use spanmq_state::{NodeId, Revision};

use super::BoxFuture;

/// The data of a CONNECT and its connection that authentication uses.
#[derive(Clone)]
pub struct Credentials {
    /// Client id, assigned if the client sent none.
    pub client_id: Arc<str>,
    /// User name, from CONNECT or, if the listener is configured so, from the client certificate.
    pub username: Option<Arc<str>>,
    /// Whether the user name was taken from a verified client certificate.
    pub username_is_proved: bool,
    /// Password.
    pub password: Option<Bytes>,
    /// Common name of a verified client certificate.
    pub cert_cn: Option<Arc<str>>,
    /// Subject of the verified client certificate.
    pub cert_subject: Option<Arc<str>>,
    /// The client's network address.
    pub peer: Option<SocketAddr>,
    /// Name of the listener.
    pub listener: Arc<str>,
    /// The client's MQTT version.
    pub version: ProtocolVersion,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials")
            .field("client_id", &self.client_id)
            .field("username", &self.username)
            .field("username_is_proved", &self.username_is_proved)
            .field("password", &self.password.as_ref().map(|_| "***"))
            .field("cert_cn", &self.cert_cn)
            .field("peer", &self.peer)
            .field("listener", &self.listener)
            .finish_non_exhaustive()
    }
}

/// The result of authenticating a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Authenticated {
    /// The client may connect.
    Allowed {
        /// The authenticated identity, which owns the session (A6).
        principal: Arc<str>,
        /// Whether the client is exempt from the ACL.
        is_superuser: bool,
        /// Set for a built-in user.
        login: Option<UserLogin>,
        /// Whether the client has chosen its user name itself, so that it can only take rights away.
        has_unverified_username: bool,
    },
    /// Refused with this MQTT 5.0 CONNACK code: 0x86, 0x87, 0x8A, 0x88 if the authentication source
    /// fails (A3), or 0x89 if too many logins are queued.
    Denied(ReasonCode),
    /// The client may connect, with the permissions from an HTTP response or a token.
    Granted {
        /// The authenticated identity, which owns the session.
        principal: Arc<str>,
        /// Whether the client is exempt from the ACL.
        is_superuser: bool,
        /// If set, replaces the user name from CONNECT, because that may contain a secret login
        /// token.
        username: Option<Arc<str>>,
        /// The ACL rules, client attributes and expiry time that the login granted.
        grant: Arc<Grant>,
    },
    /// Like `Denied`, with a reason for the log.
    DeniedBecause(ReasonCode, String),
    /// Refused with CONNACK 0x87 and a reason that is also sent to an MQTT 5.0 client.
    DeniedWithReasonString(&'static str),
}

/// Where and when a login has found its built-in user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserLogin {
    /// The node whose files list the user; `None` for a user of the cluster.
    pub file_of: Option<NodeId>,
    /// The Raft index that the authenticating node had applied when it read the user.
    pub read_at: Revision,
}

/// What has become of a client's user since its login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The client keeps its rights.
    Unchanged,
    /// The client has logged in as a superuser, and no longer is one.
    Demoted,
    /// The user was removed, even if it has been added again.
    Removed,
}

/// Checks credentials. Passwords are hashed on other threads, so workers never block on that.
pub trait Authenticate: Send + Sync + 'static {
    /// Authenticates one CONNECT. The future is dropped if the client disconnects.
    fn authenticate(&self, credentials: Credentials) -> BoxFuture<Authenticated>;

    /// Whether a client has been banned since it was authenticated.
    fn is_banned(&self, _client: &Client) -> bool {
        false
    }

    /// What has become of a client's user since it was authenticated.
    fn standing(&self, _client: &Client) -> Standing {
        Standing::Unchanged
    }

    /// Whether logins may wait for an external service. They then wait in separate bounded queues
    /// and do not count as pending connections, so a slow service cannot lock out other clients.
    fn uses_services(&self) -> bool {
        false
    }

    /// Extracts the user name, if any, from a principal returned in [`Authenticated`]. Needed for
    /// recovered sessions, whose owner is known only by its principal until it reconnects.
    fn username(&self, principal: &str) -> Option<Arc<str>>;
}

/// An authenticated client, as the subject of ACL checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// Client id.
    pub client_id: Arc<str>,
    /// User name. Use [`Self::verified_username`] wherever it gives a right or an identity.
    pub username: Option<Arc<str>>,
    /// Common name of a verified client certificate.
    pub cert_cn: Option<Arc<str>>,
    /// The client's network address.
    pub peer: Option<SocketAddr>,
    /// Name of the listener.
    pub listener: Arc<str>,
    /// Zone of the listener.
    pub zone: Arc<str>,
    /// The client's MQTT version.
    pub version: ProtocolVersion,
    /// The identity that owns the session, including its [mountpoint](crate::mountpoint).
    pub principal: Arc<str>,
    /// Exempt from the ACL. The built-in denials still apply.
    pub is_superuser: bool,
    /// Subject of a verified client certificate.
    pub cert_subject: Option<Arc<str>>,
    /// Port of the listener.
    pub listener_port: u16,
    /// The permissions and attributes granted by an HTTP or JWT login. It also marks an unverified
    /// user name.
    pub grant: Option<Arc<Grant>>,
    /// Set for a built-in user. Journals do not store it, and a relay sends it separately.
    #[serde(skip)]
    pub login: Option<UserLogin>,
}

impl Client {
    /// The client's mountpoint, or an empty string if it has none.
    #[must_use]
    pub fn mountpoint(&self) -> &str {
        crate::mountpoint::split(&self.principal).1
    }

    /// Whether the client's login does not prove its user name.
    #[must_use]
    pub fn has_unverified_username(&self) -> bool {
        self.grant.as_ref().is_some_and(|grant| grant.has_unverified_username())
    }

    /// The user name, unless the client's login does not prove it.
    #[must_use]
    pub fn verified_username(&self) -> Option<&Arc<str>> {
        self.username.as_ref().filter(|_| !self.has_unverified_username())
    }

    /// The publisher metadata that is attached to this client's messages.
    pub(crate) fn publisher(&self) -> Publisher {
        Publisher {
            username: self.verified_username().cloned(),
            peer: self.peer,
            version: self.version,
        }
    }
}

/// An operation that needs authorization.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    /// Publish to a topic name.
    Publish {
        /// The QoS of the PUBLISH.
        qos: QoS,
        /// The retain flag of the PUBLISH.
        retain: bool,
    },
    /// Subscribe to a topic filter. For a shared subscription, the filter after `$share/GROUP/` is
    /// checked (A5).
    Subscribe {
        /// The requested QoS.
        qos: QoS,
    },
}

/// Authorizes operations against the current ACL. Called on workers, so it must not do I/O or take
/// locks (the wiring keeps the compiled ACL behind an `ArcSwap`).
pub trait Authorize: Send + Sync + 'static {
    /// Whether the operation is allowed without consulting an external service.
    fn allows(&self, client: &Client, action: Action, topic: &str) -> bool;

    /// Describes, for the log, the rule that denies the operation.
    fn why_not(&self, client: &Client, action: Action, topic: &str) -> String;

    /// A number that changes with each ACL change. Results may be cached while it stays the same.
    fn revision(&self) -> u64;

    /// Like [`Self::revision`], but unaffected by changes to the rules of other clients. It costs
    /// more to compute, and guards results that are expensive to get again.
    fn revision_for(&self, _client: &Client) -> u64 {
        self.revision()
    }

    /// Whether the operation is known to be denied without consulting an external service. If
    /// neither this nor `allows` is true, call [`Self::ask`]. When the rules change, existing
    /// subscriptions are suspended and wills dropped only if this returns true.
    fn denies(&self, client: &Client, action: Action, topic: &str) -> bool {
        !self.allows(client, action, topic)
    }

    /// Whether the rules allow a subscription of a recovered session, of whose client only the ID and
    /// the principal are known. `None` if that depends on other details, or on an external service.
    fn allows_recovered(&self, _client: &Client, _qos: QoS, _filter: &str) -> Option<bool> {
        None
    }

    /// Resolves when the rules in this node's replicated state are in force. Call it after a read
    /// barrier.
    fn catch_up(&self) -> BoxFuture<()> {
        Box::pin(std::future::ready(()))
    }

    /// How many authorization results a connection may cache. `None` without an external service.
    fn rulings_max(&self) -> Option<usize> {
        None
    }

    /// Authorizes the operation using all sources, including external services.
    fn ask(&self, client: &Client, action: Action, topic: &str) -> BoxFuture<Ruling> {
        let refused = || Refused { why: self.why_not(client, action, topic), is_failure: false };
        let refusal = self.denies(client, action, topic).then(refused);
        Box::pin(std::future::ready(Ruling { refusal, ttl: Duration::ZERO }))
    }

    /// Whether the rules may deny some messages of an allowed subscription, so that each needs
    /// [`Self::may_receive`] (A7).
    fn is_narrowed(&self, _client: &Client, _qos: QoS, _filter: &str) -> bool {
        false
    }

    /// Whether the client may read a message on this topic: through its subscription to `filter`, or
    /// else by the rules for the topic alone. Consults no external service.
    fn may_receive(
        &self,
        _client: &Client,
        _qos: QoS,
        _filter: Option<&str>,
        _topic: &str,
    ) -> bool {
        true
    }
}

/// The result of [`Authorize::ask`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ruling {
    /// The reason for the refusal, or `None` if the operation is allowed.
    pub refusal: Option<Refused>,
    /// How long the connection may cache this result.
    pub ttl: Duration,
}

/// Why a [`Ruling`] does not allow a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// Why the operation was refused, as text for the log.
    pub why: String,
    /// True if the external authorization service gave no usable answer, so the client should try
    /// again. False if the operation was really denied.
    pub is_failure: bool,
}
