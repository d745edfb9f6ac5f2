//! The hand-over of single sessions between nodes, compatible with release 0.1.0.
//!
//! **To be deleted one release after session homes**; `docs/dev/session-replication.md`, *The old hand-over*,
//! lists the code to delete with it. Add nothing here. Replicated sessions never use this module.

pub(crate) mod claimant;
pub(crate) mod owner;
pub(crate) mod steps;
