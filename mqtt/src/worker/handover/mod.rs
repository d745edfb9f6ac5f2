//! The hand-over of single sessions between nodes, as 0.1.0 does it.
//!
//! **To be deleted one release after session homes**, together with its transport in
//! `node/src/wiring/handover`. Add nothing here. A session with copies never comes this way
//! (`docs/session-homes.md`, *The old hand-over*).

mod claimant;
mod left_behind;
mod owner;
mod steps;

pub(crate) use claimant::take_from_node;
pub(crate) use left_behind::{LeftBehind, is_left_behind, recover};
pub(crate) use owner::forget;
pub(crate) use steps::Handed;
