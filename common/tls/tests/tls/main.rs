//! Certificates, keys and trust.
#![allow(clippy::unwrap_used, clippy::panic)]

mod forms;
mod trust;
