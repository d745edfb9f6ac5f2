//! The chaos suite: a plan from a seed, real nodes behind fault proxies, a history of all that
//! happened, and checkers that judge it.
//!
//! `history`, `check` and `plan` are pure; the rest performs.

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
pub mod prove;
pub mod recorder;
pub mod report;
pub mod run;
pub mod scenarios;
pub mod sinks;
pub mod target;
mod workload;
