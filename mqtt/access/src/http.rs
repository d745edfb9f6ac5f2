//! The requests and responses of HTTP authentication and authorization. Sending is the node's job.

mod cache;
mod request;
mod response;

pub use cache::{CacheLimits, ResponseCache};
pub use request::{BadTemplate, Method, Request, RequestTemplate, Unsendable};
pub use response::{BadResponse, HttpDecision, Response};

#[cfg(test)]
mod tests;
