//! TLS as all parts of a node need it: certificates and keys in the forms in which people have them,
//! whom to trust, and a filter for ntex-io that tells why a handshake failed.
//!
//! It reads files and leaves the rest to others: when they are read again, and what is logged.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod anchor;
mod certificate;
mod chain;
mod filter;
mod identity;
mod key;
mod pem;
mod revocation;
mod source;
mod trust;

pub use anchor::trust_anchor;
pub use certificate::{Certificate, Flaw, explain, flaw};
pub use filter::{TlsFilter, accept};
pub use identity::Identity;
pub use key::private_key;
pub use pem::certificates;
pub use revocation::{ClientChain, RevocationList, Revocations, Standing};
pub use source::{BadFile, Problem, Source};
pub use trust::{ClientTrust, ServerTrust};
