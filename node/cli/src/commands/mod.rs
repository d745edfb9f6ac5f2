//! One module per command, with its help and its examples.

pub(crate) mod acl;
pub(crate) mod backup;
pub(crate) mod bans;
pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod config;
pub(crate) mod config_import;
pub(crate) mod context;
pub(crate) mod demo;
pub(crate) mod doctor;
pub(crate) mod keys;
pub(crate) mod link;
pub(crate) mod listeners;
pub(crate) mod man;
pub(crate) mod publish;
pub(crate) mod repair;
pub(crate) mod retained;
pub(crate) mod routes;
pub(crate) mod start;
pub(crate) mod subs;
pub(crate) mod subscribe;
pub(crate) mod trace;
pub(crate) mod users;
pub(crate) mod version;
