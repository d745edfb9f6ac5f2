//! Raft nodes in one process, with real logs and sockets.
#![allow(clippy::unwrap_used, clippy::panic)]

mod cluster;
mod common;
mod proposals;
mod single;
mod slow_path;
mod upgrade;
