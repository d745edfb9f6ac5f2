//! Configuration from its sources to checked values, and the documents that describe it.
#![allow(clippy::unwrap_used, clippy::panic)]

mod common;
mod emqx;
mod errors;
mod example;
mod guide;
mod reference;
mod robust;
mod sources;
