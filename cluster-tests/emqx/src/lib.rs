//! A simulated remote cluster that behaves like a given EMQX release, on either end of a link.
//!
//! SpanMQ's links connect to a [`Server`], a minimal MQTT 5 server without I/O that answers handshakes,
//! stores routes and accepts forwarded messages. [`Upstream`] runs one on a socket. [`Downstream`] connects to a SpanMQ node, sends a
//! handshake, reports routes and forwards messages. [`Profile`] holds the differences between
//! releases. The payloads come from `spanmq-link-protocol`, whose test vectors were recorded from
//! EMQX.

mod downstream;
mod profile;
mod server;
mod upstream;
mod wire;

pub use downstream::{Downstream, InitReply};
pub use profile::Profile;
pub use server::{Seen, Server};
pub use upstream::Upstream;
