//! Tests the API over HTTP, on one or two nodes with the real state machine, broker and linking.
//! There is no Raft: commands are applied directly to one shared state.
#![allow(clippy::unwrap_used, clippy::panic, unreachable_pub)]

mod access;
mod client;
mod clients;
mod console;
mod document;
mod events;
mod finding;
mod https;
mod links;
mod links_errors;
mod lists;
mod messages;
mod operations;
mod parameters;
mod people;
mod refusals;
mod regions;
mod revisions;
mod rig;
mod rig_ports;
mod rotation;
mod unknown;
