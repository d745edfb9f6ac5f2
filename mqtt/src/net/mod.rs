//! From a socket to a byte stream: listeners, PROXY protocol, TLS, WebSocket.

pub(crate) mod bind;
pub(crate) mod buffers;
pub(crate) mod bypass;
pub(crate) mod certificate;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
pub(crate) mod listener;
pub(crate) mod plain;
pub(crate) mod progress;
pub(crate) mod proxy;
pub(crate) mod relay_handshake;
pub(crate) mod revocation;
pub(crate) mod socket;
pub(crate) mod subject;
pub(crate) mod tls;
pub(crate) mod trace;
pub(crate) mod transport;
pub(crate) mod waiting;
pub(crate) mod wrong_protocol;
mod ws;
