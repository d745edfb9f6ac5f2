//! The replicated state: its stored format, and replicas under random schedules.
#![allow(clippy::unwrap_used, clippy::panic)]

mod alarm_reference;
mod common;
mod golden;
mod homes;
mod preconditions;
mod replicas;
