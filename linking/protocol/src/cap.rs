//! The cap of a link: a rate and a volume that hold for all nodes together (decision 34).
//!
//! No node coordinates. For the rate, the nodes ask each other what they need and what they have taken.
//! For the volume, each node stores its count in the replicated state.

mod rate;
mod volume;

pub use rate::{RateDemand, Throttle, rate_share};
pub use volume::{Counter, Volume, VolumeRecord};
