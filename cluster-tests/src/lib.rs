//! The chaos suite of SpanMQ, and the test harness that starts real nodes and injects faults.
//!
//! Only `sim` imports broker code, to run its pure state machines in isolation. Everywhere else a
//! node is a child process of the real `spanmq` binary, controlled from outside through MQTT, REST
//! and signals. `docs/guarantees.md` lists the guarantees that are checked, and `docs/dev/chaos.md`
//! explains how to run the suite.

#![allow(clippy::panic, reason = "a harness ends a test by panicking")]

pub mod chaos;
pub mod harness;
pub mod sim;
pub mod sites;
pub mod streams;

pub use spanmq_test_client as client;
pub use spanmq_test_emqx as simulator;
