//! The hand-over of single sessions between nodes, as 0.1.0 does it.
//!
//! **To be deleted one release after session homes**, together with `worker::late_messages`,
//! `broker::handover` and its transport in `node/src/wiring/sessions/handover`.
//! Add nothing here. A session with copies never comes this way
//! (`docs/session-homes.md`, *The old hand-over*).

pub(crate) mod claimant;
pub(crate) mod owner;
pub(crate) mod steps;
