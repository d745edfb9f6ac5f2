//! Connects the I/O crates. Each declares small traits for its dependencies, and this module
//! implements them.

pub(crate) mod broker;
pub(crate) mod links;
pub(crate) mod peers;
pub(crate) mod retained_writes;
