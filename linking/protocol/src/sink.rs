//! Links to HTTP and Kafka: builds the request for a message and interprets the response.
//!
//! Each connection has one batch in flight. The [send engine](crate::send) decides about retries.

mod batch_bytes;
mod delivery;
mod event;
mod http;
pub mod kafka;
#[cfg(test)]
mod tests;

pub use batch_bytes::BatchBytes;
pub use delivery::{Refusal, Verdict, classify};
pub use event::Event;
pub use http::{HttpCredentials, HttpRequest, HttpResponse};
pub use kafka::KafkaRecord;
