//! Links to HTTP and Kafka: what is sent for a message, and what follows from the answer.
//!
//! A connection has one batch under way. What is not settled goes back into the link's buffer, so
//! that order, priority and expiry stay the buffer's business.

mod delivery;
mod event;
mod http;
mod kafka;
#[cfg(test)]
mod tests;

pub use delivery::{Decision, Delivery, Fate, Refusal, Verdict};
pub use event::Event;
pub use http::{HttpAnswer, HttpCredentials, HttpRequest};
pub use kafka::KafkaRecord;
