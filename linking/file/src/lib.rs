//! Decides how the links in a node's configuration file change the stored ones
//! (`docs/decisions/0088-edits-of-the-file-are-merged.md`). The caller proposes the commands, and
//! `spanmq_state` pauses and disables the links that files have dropped.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod former;
mod merge;
mod plan;
mod record;
mod settings;
#[cfg(test)]
mod tests;

pub use former::{is_in_a_file, with_former_defaults};
pub use plan::{File, FileLink, Outcome, Step, stored_config};
