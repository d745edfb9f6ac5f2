//! Carries messages and relayed clients between the nodes of a cluster.
//!
//! [`HomeRouter`] knows which node serves a home, connects to it, and accepts the wires of other
//! nodes. [`PeerPort`] is the sending side: a queue for each home, with a `spool` on disk, and the
//! `relay` of clients. `inbox` is the receiving side. The protocol's decisions are in the pure
//! crate `spanmq-forward`, and the sockets in `spanmq-port`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod answers;
mod fail_points;

mod home_router;
mod inbox;
mod peers;
mod regroup;
mod relay;
mod spool;
mod spool_work;

use std::sync::{Arc, OnceLock};

use spanmq_mqtt::BrokerHandle;

pub use home_router::{Channel, HomeRouter, Location, Registers, Served};
pub use peers::{Parts, PeerPort};
pub use regroup::pass_on_leftovers;

/// The broker, for components that start before it. Set once during startup.
pub type BrokerSlot = Arc<OnceLock<BrokerHandle>>;
