//! A simulated remote cluster that behaves like a given EMQX release, on either end of a link.
//!
//! SpanMQ's links connect to [`Upstream`], a minimal MQTT 5 server that answers handshakes, stores
//! routes and accepts forwarded messages. [`Downstream`] connects to a SpanMQ node, sends a
//! handshake, reports routes and forwards messages. [`Profile`] holds the differences between
//! releases. The payloads come from `spanmq-link-protocol`, whose test vectors were recorded from
//! EMQX.

mod downstream;
mod profile;
mod upstream;
mod wire;

pub use downstream::{Downstream, InitReply};
pub use profile::Profile;
pub use upstream::{Seen, Upstream};
