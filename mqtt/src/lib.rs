//! Listeners, client connections, workers: the I/O shell of the broker.
//!
//! Each folder imports only from those before it: `ports`, `codec`, `net`, `routing`,
//! `session_store`, `worker`, `connection`, `broker`. The top-level files form the lowest layer,
//! except `tap`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod admission;
mod broker;
mod clock;
mod codec;
pub mod config;
mod connection;
mod control_characters;
mod ids;
mod lifetimes;
mod log_limit;
mod losses;
mod mailbox;
mod memory;
pub mod metrics;
pub mod mountpoint;
mod net;
mod passes;
pub mod ports;
pub mod query;
pub mod rate;
mod reconnects;
mod routing;
pub mod rules;
mod session_store;
pub mod tap;
mod worker;

pub use broker::events::LostClient;
pub use broker::home::{HomeHandle, Standby};
pub use broker::peers::PeerLanes;
pub use broker::reload::PreparedReload;
pub use broker::restore::{RestoreOutcome, SavedSession, is_restored};
pub use broker::sys::SysTopic;
pub use broker::{BoundListener, Broker, BrokerHandle, StartError};
pub use clock::{KeptClock, ahead_of_wall_ms, expiry_clock_ms, unix_ms};
#[cfg(any(test, feature = "fuzz"))]
pub use codec::fuzz;
pub use config::{CertificateFiles, ClientEvents};
pub use net::certificate::ServerCertificate;
#[cfg(any(test, feature = "fuzz"))]
pub use net::fuzz::{proxy_header, ws_frames};
pub use net::revocation::Revocation;
pub use net::tls::TlsError;
pub use passes::{PassId, PeerPass};
pub use ports::UNCLAIMED;
pub use routing::interest::{InterestChange, InterestEvent, InterestStream};
pub use session_store::{
    BufferId, DiskThread, HomeJournal, LinkBatch, Mirrors, OldQueues, StoreError,
};
pub use spanmq_trace::Cause as TraceCause;
pub use worker::event_order::EVENT_WAIT_MAX;
pub use worker::events::DISCONNECTED as DISCONNECTED_EVENT;
pub use worker::full_queues::FullQueues;
pub use worker::partition::Countdown;
pub use worker::sys_topics::SysValues;
pub use worker::trace::trace_encoded_drop;
