//! The chaos suite. It derives a fault plan from a seed, runs real nodes behind fault proxies,
//! records a history of events, and checks that history.
//!
//! `history`, `check` and `plan` are pure. The other modules do the I/O.

pub mod arena;
pub mod check;
pub mod classes;
pub mod clock;
mod damage;
pub mod grid;
mod guest;
pub mod history;
pub mod lost_disk;
pub mod mutants;
mod nemesis;
pub mod netns;
mod observer;
pub mod plan;
mod promise;
pub mod prove;
pub mod recorder;
pub mod report;
pub mod run;
pub mod scenarios;
pub mod sinks;
mod slowness;
pub mod target;
mod wait;
mod workload;
