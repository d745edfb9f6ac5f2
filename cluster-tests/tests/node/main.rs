//! Tests with one real node: basic use, settings, data files, service manager and monitoring.
#![allow(clippy::unwrap_used, clippy::panic)]

mod backlog_memory;
mod basics;
mod budget;
mod damage;
mod disk_reserve;
mod disk_retries;
mod lifetimes;
mod monitoring;
mod packaging;
mod power_loss;
mod raft_files;
mod raft_repair;
mod reload;
mod reload_listeners;
mod service;
mod settings;
mod sleep;
