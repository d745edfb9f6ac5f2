//! One error enum per boundary: certificates, listening, dialling, requests and wires.

use std::{io, net::SocketAddr, path::PathBuf, time::Duration};

use crate::frame::FrameError;
use crate::{
    hello::Refusal,
    refused::{Meaning, Refused},
};

/// An error with the cluster's certificates or keys.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error("{path}: {doing} failed", path = path.display())]
    File {
        doing: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "{path} exists already: this directory belongs to a cluster; leave out --init or choose an empty data directory",
        path = path.display()
    )]
    Exists { path: PathBuf },
    #[error(
        "{path} is missing while other certificate files are there; restore it, or remove {dir} and join again",
        path = path.display(),
        dir = dir.display()
    )]
    Missing { path: PathBuf, dir: PathBuf },
    #[error(transparent)]
    Given(#[from] spanmq_tls::BadFile),
    #[error("the {what} cannot be read as a certificate: {reason}")]
    BadCertificate { what: &'static str, reason: String },
    #[error("the certificate request is refused: {reason}")]
    BadRequest { reason: String },
    #[error(
        "{name:?} is not a valid name for a certificate; use 1 to 64 letters, digits, '.', '_' or '-'"
    )]
    BadName { name: String },
    #[error(
        "this node does not hold the cluster CA's key (own certificates were given); sign the new node's certificate with your own CA"
    )]
    NoCaKey,
    #[error("generating a key or certificate failed")]
    Generate(#[from] rcgen::Error),
    #[error("the certificates cannot be used for TLS")]
    Tls(#[from] rustls::Error),
}

/// Why the cluster port could not start listening.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error("cannot listen for cluster connections on {address}")]
    Bind {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error(
        "--dev speaks plain text and listens on loopback only, not on {address}; use 127.0.0.1 or leave out --dev"
    )]
    DevNotLoopback { address: SocketAddr },
}

/// Why connecting to a peer failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error("{address:?} does not resolve to an address")]
    Resolve {
        address: String,
        #[source]
        source: io::Error,
    },
    #[error("{address} cannot be reached")]
    Connect {
        address: String,
        #[source]
        source: io::Error,
    },
    #[error("{address} did not answer within {limit:?}")]
    Timeout { address: String, limit: Duration },
    #[error(
        "--dev speaks plain text and dials loopback only, not {address}; leave out --dev to use TLS"
    )]
    DevNotLoopback { address: SocketAddr },
    #[error(
        "TLS with {address} failed; if the certificate is unknown, that node belongs to another cluster or was re-initialised"
    )]
    Tls {
        address: String,
        #[source]
        source: io::Error,
    },
    #[error("refused by this node: {0}")]
    Refused(Refusal),
    #[error("refused by {address}: {refused}")]
    RefusedByPeer { address: String, refused: Refused },
    #[error("{address} does not speak the cluster protocol")]
    Frame {
        address: String,
        #[source]
        source: FrameError,
    },
    #[error("the connection to {address} broke during the handshake")]
    Broken {
        address: String,
        #[source]
        source: io::Error,
    },
}

impl DialError {
    /// Whether either side has refused permanently, so that retrying is pointless.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Refused(refusal) => refusal.meaning() != Meaning::Later,
            Self::RefusedByPeer { refused, .. } => refused.meaning != Meaning::Later,
            Self::Tls { source, .. } => is_tls(source),
            Self::DevNotLoopback { .. } => true,
            Self::Resolve { .. }
            | Self::Connect { .. }
            | Self::Timeout { .. }
            | Self::Frame { .. }
            | Self::Broken { .. } => false,
        }
    }

    /// Whether the network has failed, rather than either node refusing the other.
    pub(crate) fn is_of_the_path(&self) -> bool {
        !self.is_final() && !matches!(self, Self::Refused(_) | Self::RefusedByPeer { .. })
    }

    /// Whether a TCP connection to `port` was refused. On a detour, the error may be about the relay.
    pub(crate) fn is_closed_port(&self, port: &str) -> bool {
        matches!(self, Self::Connect { address, source }
            if address == port && source.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Whether the peer reports that this node was removed from the cluster.
    pub(crate) fn says_removed(&self) -> bool {
        matches!(self, Self::RefusedByPeer { refused, .. } if refused.meaning == Meaning::Removed)
    }
}

/// Whether the error comes from TLS and not from the underlying connection.
pub(crate) fn is_tls(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>())
}

/// Why a request failed. After [`RequestError::Disconnected`] and [`RequestError::Deadline`] it is
/// unknown whether the request was executed. After the others it was not, as far as the transport
/// can tell.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// An error returned by the peer's handler, which also defines the meaning of `code`.
    #[error("{message}")]
    Failed { code: u16, message: String },
    #[error("the peer has too many requests in progress; try again later")]
    Overloaded,
    #[error("the peer does not answer requests of kind {kind}; it may still be starting")]
    UnknownKind { kind: u16 },
    #[error("the peer is not connected: {reason}")]
    NotConnected { reason: String },
    #[error(
        "the connection ended before the answer; it is unknown whether the request was executed"
    )]
    Disconnected,
    #[error("no answer in time; it is unknown whether the request was executed")]
    Deadline,
    #[error("{bytes} bytes are more than one frame may hold ({limit}); send it in parts")]
    TooLarge { bytes: usize, limit: usize },
    #[error("the peer's request handler panicked; see that node's log")]
    HandlerPanicked,
}

impl RequestError {
    /// Creates the error with which a handler rejects a request.
    pub fn failed(code: u16, message: impl Into<String>) -> Self {
        Self::Failed { code, message: message.into() }
    }
}

/// The error for a wire whose connection has ended. The caller opens a new wire and resends the
/// unacknowledged frames.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the wire is closed: {reason}")]
pub struct WireClosed {
    pub reason: String,
}

/// Why a frame could not be queued for sending.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireSendError {
    #[error("the wire's queue is full")]
    Full,
    #[error("{bytes} bytes are more than one frame may hold ({limit})")]
    TooLarge { bytes: usize, limit: usize },
    #[error(transparent)]
    Closed(#[from] WireClosed),
}
