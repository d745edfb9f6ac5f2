//! The ports for authentication and authorization; re-exported by [`crate::ports`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use spanmq_access::Grant;
use spanmq_session::{ProtocolVersion, Publisher, QoS};

use super::BoxFuture;

/// What a CONNECT brings for authentication.
#[derive(Clone)]
pub struct Credentials {
    /// Client id, assigned if the client sent none.
    pub client_id: Arc<str>,
    /// User name, from CONNECT or from the certificate where the listener says so.
    pub username: Option<Arc<str>>,
    /// It is the certificate's, which was verified.
    pub username_is_proved: bool,
    /// Password.
    pub password: Option<Bytes>,
    /// Common name of a verified client certificate.
    pub cert_cn: Option<Arc<str>>,
    /// Subject of that certificate.
    pub cert_subject: Option<Arc<str>>,
    /// Where it connects from.
    pub peer: Option<SocketAddr>,
    /// Name of the listener.
    pub listener: Arc<str>,
    /// What it speaks.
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

/// What authentication found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Authenticated {
    /// May connect.
    Allowed {
        /// Who it is; owns the session (A6).
        principal: Arc<str>,
        /// Exempt from the ACL.
        is_superuser: bool,
    },
    /// CONNACK with this 5.0 code: 0x86, 0x87, 0x8A, 0x88 when the source fails (A3), or 0x89 when too
    /// many wait.
    Denied(u8),
    /// May connect, on the terms of an HTTP response or a token.
    Granted {
        /// Owner of the session.
        principal: Arc<str>,
        /// Exempt from the ACL.
        is_superuser: bool,
        /// Replaces the username of CONNECT, which may be the token.
        username: Option<Arc<str>>,
        /// ACL, attributes and expiry.
        grant: Arc<Grant>,
    },
    /// As `Denied`, with the cause for the log.
    DeniedBecause(u8, String),
    /// CONNACK 0x87, with a cause that a 5.0 client is told as well.
    DeniedOpenly(&'static str),
}

/// Checks credentials. Hashing happens elsewhere: workers never wait for it.
pub trait Authenticate: Send + Sync + 'static {
    /// Decides one CONNECT. The answer is no longer awaited once the client has left.
    fn authenticate(&self, credentials: Credentials) -> BoxFuture<Authenticated>;

    /// Whether every node that may serve a client would keep it below its mountpoint.
    fn knows_mountpoints(&self) -> bool {
        true
    }

    /// Whether a client has been banned since it was authenticated.
    fn is_banned(&self, _client: &Client) -> bool {
        false
    }

    /// Whether logins may wait for a service. They wait in bounded queues of their own then, and do not
    /// count as pending connections: a slow service must not lock out other clients.
    fn uses_services(&self) -> bool {
        false
    }

    /// The user name of a principal that [`Authenticated`] named; none for those without one. It is
    /// all that is known of the owner of a session who has not been here since the start.
    fn username(&self, principal: &str) -> Option<Arc<str>>;
}

/// Who asks the ACL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// Client id.
    pub client_id: Arc<str>,
    /// User name.
    pub username: Option<Arc<str>>,
    /// Common name of a verified client certificate.
    pub cert_cn: Option<Arc<str>>,
    /// Where it connects from.
    pub peer: Option<SocketAddr>,
    /// Name of the listener.
    pub listener: Arc<str>,
    /// Zone of the listener.
    pub zone: Arc<str>,
    /// What it speaks.
    pub version: ProtocolVersion,
    /// Owner of its session, with its [mountpoint](crate::mountpoint).
    pub principal: Arc<str>,
    /// Exempt from the ACL; the built-in denials hold all the same.
    pub is_superuser: bool,
    /// Subject of a verified client certificate.
    pub cert_subject: Option<Arc<str>>,
    /// Port of the listener.
    pub listener_port: u16,
    /// What an HTTP or JWT login granted.
    pub grant: Option<Arc<Grant>>,
}

impl Client {
    /// Empty if it has none.
    #[must_use]
    pub fn mountpoint(&self) -> &str {
        crate::mountpoint::split(&self.principal).1
    }

    /// What its messages say about it.
    pub(crate) fn publisher(&self) -> Publisher {
        Publisher { username: self.username.clone(), peer: self.peer, version: self.version }
    }
}

/// What a client wants to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    /// Publish to a topic name.
    Publish {
        /// With this QoS.
        qos: QoS,
        /// As retained message.
        retain: bool,
    },
    /// Subscribe to a topic filter; for a shared one, the inner filter (A5).
    Subscribe {
        /// With this QoS.
        qos: QoS,
    },
}

/// Decides by the present ACL. Called on workers: no I/O, no locks (wiring puts the compiled ACL
/// behind an `ArcSwap`).
pub trait Authorize: Send + Sync + 'static {
    /// Whether `client` may, without asking a service.
    fn allows(&self, client: &Client, action: Action, topic: &str) -> bool;

    /// Which rule refuses what is not allowed, in words for the log.
    fn why_not(&self, client: &Client, action: Action, topic: &str) -> String;

    /// Another number after each change of the ACL: until then an answer holds.
    fn revision(&self) -> u64;

    /// Whether `client` may not, without asking a service. A request that is neither allowed nor denied
    /// needs [`Self::ask`]; a subscription or will that was accepted stays unless it is denied.
    fn denies(&self, client: &Client, action: Action, topic: &str) -> bool {
        !self.allows(client, action, topic)
    }

    /// How many rulings a connection may cache; `None` if there is no service to ask.
    fn rulings_max(&self) -> Option<usize> {
        None
    }

    /// Decides by all sources, services included.
    fn ask(&self, client: &Client, action: Action, topic: &str) -> BoxFuture<Ruling> {
        let refused = || Refused { why: self.why_not(client, action, topic), is_failure: false };
        let refusal = self.denies(client, action, topic).then(refused);
        Box::pin(std::future::ready(Ruling { refusal, ttl: Duration::ZERO }))
    }

    /// Whether a message may be delivered to a subscription with this QoS; for a topic filter, whether
    /// the rules grant it as a whole.
    fn may_receive(&self, _client: &Client, _qos: QoS, _topic: &str) -> bool {
        true
    }
}

/// The result of [`Authorize::ask`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ruling {
    /// `None`: allowed.
    pub refusal: Option<Refused>,
    /// How long the connection may reuse it.
    pub ttl: Duration,
}

/// Why a [`Ruling`] does not allow a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// For the log.
    pub why: String,
    /// The service gave no usable answer, so the client should try again.
    pub is_failure: bool,
}
