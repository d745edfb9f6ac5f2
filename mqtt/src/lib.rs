//! Listeners, client connections, workers: the I/O shell of the broker.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod access;
mod bridge;
mod broker;
mod carried;
mod certificate;
mod clients;
mod clock;
mod codec;
mod complaints;
pub mod config;
mod connect;
mod connection;
mod denied;
mod directory;
mod done;
mod drain;
mod events;
mod fetch;
mod full;
#[cfg(any(test, feature = "fuzz"))]
mod fuzz_transport;
mod instance;
mod interest;
mod link_copies;
mod listener;
mod listing;
mod local_routes;
mod mail;
mod mailbox;
pub mod metrics;
mod outcome;
pub mod ports;
mod proxy;
pub mod query;
mod refusal;
mod roll;
mod route_answers;
pub mod rules;
mod shared;
mod socket;
mod standby;
mod store;
mod stranger;
mod sys;
pub mod tap;
mod tls;
mod transport;
mod turns;
mod view;
mod wills;
mod worker;
mod ws;

pub use access::unix_ms;
pub use broker::{BoundListener, Broker, BrokerHandle, StartError};
pub use certificate::{CertificateFiles, ServerCertificate};
pub use clock::{KeptClock, ahead_of_wall_ms, wall_ms};
#[cfg(any(test, feature = "fuzz"))]
pub use codec::fuzz;
pub use directory::UNCLAIMED;
pub use events::{ClientEvents, LostClient};
pub use full::FullQueues;
#[cfg(any(test, feature = "fuzz"))]
pub use fuzz_transport::{proxy_header, ws_frames};
pub use instance::Role;
pub use interest::{InterestChange, InterestEvent, InterestStream};
pub use roll::Countdown;
pub use standby::Standby;
pub use store::{BufferId, HomeJournal, LinkBatch, Mirrors, StoreError};
pub use tls::TlsError;
