//! The parts of the `cluster-tests` program.

pub(crate) mod args;
pub(crate) mod runs;
