//! The REST handlers, by resource. Each module declares its routes in `endpoints`, which only
//! `server` calls.

pub(crate) mod about;
pub(crate) mod access;
pub(crate) mod bans;
pub(crate) mod clients;
pub(crate) mod console;
#[cfg(feature = "testing")]
pub(crate) mod debug;
pub(crate) mod emqx;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod joining;
mod kick;
pub(crate) mod links;
pub(crate) mod listeners;
pub(crate) mod live;
pub(crate) mod maintenance;
pub(crate) mod messages;
pub(crate) mod metrics;
pub(crate) mod nodes;
pub(crate) mod operations;
mod owner;
pub(crate) mod prometheus;
pub(crate) mod retained;
pub(crate) mod sites;
pub(crate) mod support_bundle;
pub(crate) mod top;
pub(crate) mod traces;
pub(crate) mod usage;
pub(crate) mod waiting;
