//! End-to-end tests of the command-line programs: `spanmq`, its demo, and the chaos suite.
#![allow(clippy::unwrap_used, clippy::panic)]

mod backup;
mod basics;
mod demo;
mod doctor;
mod documents;
mod escaping;
mod link_addresses;
mod link_files;
mod link_status;
mod links;
mod mqtt;
mod restore_revocations;
mod restore_sessions;
mod suite_command;
mod suite_target;
mod support_bundle;
mod tools;
mod usage;
