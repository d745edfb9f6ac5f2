//! This node as a member: its lifecycle phase, its record in the cluster, the upkeep of its
//! certificate, and its removal.

mod announcer;
mod error;
mod lifecycle;
mod removal;
mod reports;
mod rotation;

pub(crate) use announcer::Announcer;
pub use error::JoinError;
pub(crate) use lifecycle::Lifecycle;
pub use lifecycle::Phase;
pub(crate) use removal::{follow_members, notice_removal};
pub(crate) use reports::{catch_up, exchange_reports, resume_elections};
pub(crate) use rotation::maintain_certificate;
