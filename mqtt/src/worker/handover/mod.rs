//! The hand-over of single sessions between nodes, as 0.1.0 does it.
//!
//! **To be deleted one release after session homes**; `docs/session-homes.md`, *The old hand-over*,
//! lists what goes with it. Add nothing here. A session with copies never comes this way.

pub(crate) mod claimant;
pub(crate) mod owner;
pub(crate) mod steps;
