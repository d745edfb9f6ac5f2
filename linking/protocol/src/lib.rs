//! Cluster linking without I/O: the term codec, messages, link configuration, state machines and
//! status reasons.
//!
//! What the modules decide:
//! - [`term`]: the Erlang term format, strict and bounded (docs/dev/link-protocol.md#encoding).
//! - [`message`]: control operations and forwarded message records (docs/dev/link-protocol.md, W-54…W-56).
//! - [`topics`], [`ids`]: control topics, client ids, request ids (W-1, W-4, W-20).
//! - [`config`]: link configuration, its rules and texts (section 1, R-1, R-4, R-6).
//! - [`replication`], [`interest`]: the downstream half, which announces our routes to the remote.
//! - [`upstream`], [`expiry`], [`binding`]: the upstream half, which learns the remote's routes.
//! - [`send`]: which buffered message goes next, and what an answer means, for all kinds of link.
//! - [`forward`], [`inbound`], [`dedup`]: sending and receiving forwarded messages.
//! - [`mqtt`]: a link as an ordinary client of any broker.
//! - [`placement`]: the node that holds the connection of each such link.
//! - [`sink`], [`template`]: links to HTTP and Kafka.
//! - [`crossing`], [`retained`]: prefixes, transit, loop prevention, and retained message sync.
//! - [`line`](mod@line): progress detection and send limits for the network path to a remote.
//! - [`cap`]: the rate and the volume that a link may use.
//! - [`hub`]: a site's backlog reports, and the topics that its hub requests.
//! - [`health_check`]: the health check of a connected link.
//! - [`reason`], [`status`]: the status, reasons and advice shown to users.
//!
//! *Invariants*: nothing here reads a clock, a socket, a file or a random source. Time arrives as
//! an argument of `handle`, randomness as an [`Entropy`] function given at construction.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

pub mod backoff;
pub mod binding;
pub mod cap;
pub mod config;
pub mod control;
pub mod crossing;
pub mod dedup;
pub mod expiry;
pub mod forward;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod health_check;
pub mod hub;
pub mod ids;
pub mod inbound;
pub mod interest;
pub mod line;
pub mod message;
pub mod mqtt;
pub mod placement;
pub mod reason;
pub mod replication;
pub mod retained;
mod retry;
pub mod send;
pub mod sink;
pub mod skew;
pub mod stand_in;
pub mod status;
pub mod subscribers;
pub mod template;
pub mod term;
pub mod topics;
pub mod upstream;

/// A source of random bits supplied by the caller: a CSPRNG in production, a seeded generator in
/// tests. Used for request ids (W-20) and retry jitter.
pub type Entropy = Box<dyn FnMut() -> u64 + Send>;
