//! A Kafka producer without I/O (decision 55).
//!
//! [`Producer`] decides which requests an [`Offer`] of messages needs, and what their responses
//! mean for each message. The caller owns the connections, and logs in with [`Login`].

mod batch;
mod codes;
mod offer;
mod producer;
mod record;
mod sasl;
#[cfg(test)]
mod tests;
mod topic;
mod wire;

pub use offer::Offer;
pub use producer::{Dispatch, Producer, Reply, Step};
pub use record::KafkaRecord;
pub use sasl::Login;
pub use wire::{Request, check_versions, response_in};
