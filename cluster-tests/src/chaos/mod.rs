//! The chaos suite. It derives a fault plan from a seed, runs real nodes behind fault proxies,
//! records a history of events, and checks that history.
//!
//! `history`, `check` and `plan` are pure. The other modules do the I/O.

mod abilities;
pub mod arena;
pub mod check;
pub mod clock;
pub mod damage;
pub mod grid;
mod guest;
pub mod history;
pub mod mutants;
mod nemesis;
pub mod netns;
mod observer;
pub mod plan;
pub mod prove;
pub mod recorder;
pub mod report;
pub mod run;
pub mod scenarios;
mod slowness;
pub mod small_disk;
pub mod target;
pub mod usage;
mod wait;
mod workload;
