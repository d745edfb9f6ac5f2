//! TLS support shared by all parts of a node: loading certificates and keys in common formats,
//! certificate verification, and a filter for ntex-io that reports why a handshake failed.
//!
//! This crate reads files; its callers decide when to reload them and what to log.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod anchor;
mod certificate;
mod chain;
mod filter;
mod hello;
mod identity;
mod key;
mod pem;
mod pin;
mod provider;
mod resumption;
mod revocation;
mod source;
mod trust;

pub use anchor::{is_trusted, trust_anchor};
pub use certificate::{Certificate, Expiry, Flaw, explain, flaw};
pub use filter::{TlsFilter, accept};
pub use identity::Identity;
pub use key::private_key;
pub use pem::certificates;
pub use pin::{CLUSTER_NAME, ClusterCertificates, pin_requests};
pub use provider::provider;
pub use resumption::sessions_until_expiry;
pub use revocation::{ClientChain, ListSource, RevocationList, RevocationStatus, Revocations};
pub use source::{BadFile, Problem, Source};
pub use trust::{ClientTrust, ServerTrust};
