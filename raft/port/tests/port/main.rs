//! The cluster port over real sockets.
#![allow(clippy::unwrap_used, clippy::panic)]

mod common;
mod detours;
mod enrolment;
mod frames;
mod pipes;
mod runtimes;
mod security;
mod slow_line;
mod streams;
mod trunks;
