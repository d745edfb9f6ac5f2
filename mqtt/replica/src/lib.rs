//! Decides where homes and the copies of their journals are. Pure: no I/O, and time is an argument.
//!
//! One node, the *primary*, writes the journal of a home and streams it to *mirrors*. The cluster's
//! Raft group holds the home's [register](spanmq_state::Home), which names the primary and the
//! in-sync copies. A record is *confirmed* when all in-sync copies have it, so any of them can
//! become the next primary. `docs/dev/session-replication.md` gives the rules and their reasons.
//!
//! - [`Primary`]: decides which records are confirmed, and which copies join or leave the in-sync
//!   set.
//! - [`History`]: finds the point at which two copies diverge.
//! - [`Steward`]: decides for a primary which nodes it feeds, and when the home moves or ends.
//! - [`Watcher`]: decides for every other node when it takes the home over.
//! - [`Facts::place`]: chooses the nodes that should hold copies.
//! - [`Intake`]: chooses the home of a new session, and when a node opens another home.
//! - [`Quota`]: bounds the number of homes.
//! - [`Balancer`]: decides, on the leader, when homes move to even out the load, and which.
//! - [`Probation`]: keeps homes away from a node that keeps failing.
//! - [`Health`]: decides whether this node is so slow that it steps aside.
//! - [`Append`]: the wire format of replicated records.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod append;
mod balancer;
mod failover;
mod health;
mod history;
mod intake;
mod placement;
mod primary;
mod probation;
mod quota;
mod steward;

pub use append::Append;
pub use balancer::{Availability, BalanceStep, Balancer, Balancing, Layout, Move, NodeStatus};
pub use failover::{Answer, CopyStatus, OwnCopy, Step, Takeover, Watcher};
pub use health::{Decision, Health, HealthReport, Sample, Standing, Symptom};
pub use history::{History, Position, Resume};
pub use intake::{Choice, Intake, IntakeLimits};
pub use placement::{Facts, Member};
pub use primary::Primary;
pub use probation::{Failures, Probation};
pub use quota::{Quota, SPARE, is_spare};
pub use steward::{Change, Condition, Departure, Plan, Steward};
