//! The client of the management API: address, credentials, requests, pages.

pub(crate) mod client;
pub(crate) mod contexts;
pub(crate) mod https;
pub(crate) mod paging;
pub(crate) mod remote;
pub(crate) mod revision;
