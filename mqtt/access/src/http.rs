//! Builds requests and parses responses for HTTP authentication and authorization. The `node` crate
//! sends them.

mod cache;
mod request;
mod response;

pub use cache::{CacheLimits, ResponseCache};
pub use request::{BadTemplate, Method, Request, RequestTemplate, Unsendable};
pub use response::{BadResponse, HttpDecision, Response};

#[cfg(test)]
mod tests;
