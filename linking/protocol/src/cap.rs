//! A link's bandwidth cap: a rate limit and a volume quota shared by all nodes (decision 34).
//!
//! There is no coordinator. For the rate, the nodes query each other's demand and current share.
//! For the volume, each node stores its byte count in the replicated state.

mod rate;
mod volume;

pub use rate::{RateDemand, Throttle, rate_share};
pub use volume::{Counter, Volume, VolumeRecord};
