//! Conformance tests for each statement of the MQTT standard (docs/dev/conformance.md), and tests
//! with third-party clients.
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
