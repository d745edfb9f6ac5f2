//! Links to HTTP and Kafka: builds the request for a message and interprets the response.
//!
//! Each connection has one batch in flight. Messages that must be retried return to the link's
//! buffer, so the buffer alone handles order, priority and expiry.

mod delivery;
mod event;
mod http;
pub mod kafka;
#[cfg(test)]
mod tests;

pub use delivery::{Decision, Delivery, DeliveryResult, Refusal, Verdict};
pub use event::Event;
pub use http::{HttpCredentials, HttpRequest, HttpResponse};
pub use kafka::KafkaRecord;
