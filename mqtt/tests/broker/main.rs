//! Tests the broker in one process over real sockets, with test doubles for the rest of the node.
#![allow(clippy::unwrap_used, clippy::panic)]

mod absent;
mod basics;
mod bursts;
mod durable;
mod full;
mod gateways;
mod handle;
mod homes;
mod late_connects;
mod limits;
mod links;
mod maintenance;
mod malformed;
mod moving;
mod mqtt31_and_bridges;
mod old_queues;
mod overtaking;
mod routes;
mod rules;
mod single_node;
mod slow_disk;
mod streams;
mod support;
mod transports;
mod wills;
