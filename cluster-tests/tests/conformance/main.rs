//! The MQTT standard, statement by statement (docs/dev/conformance.md), and clients that we did not write.
#![allow(clippy::unwrap_used, clippy::panic)]

mod connect;
mod limits;
mod malformed;
mod publish;
mod real_clients;
mod session;
mod subscribe;
mod websocket;
mod will;
