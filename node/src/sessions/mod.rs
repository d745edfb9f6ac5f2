//! Keeps the sessions of a home in sync with the replicated session directory.

pub(crate) mod countdown;
pub(crate) mod directory;
pub(crate) mod handover;
pub(crate) mod lost_clients;
pub(crate) mod presence;
pub(crate) mod wills;
