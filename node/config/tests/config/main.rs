//! Integration tests of configuration loading, validation and documentation.
#![allow(clippy::unwrap_used, clippy::panic)]

mod common;
mod emqx;
mod environment;
mod errors;
mod example;
mod guide;
mod lifetimes;
mod reference;
mod robust;
mod sources;
mod switched_off;
