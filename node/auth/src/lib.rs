//! Logins and authorization: who may connect to a node, publish and subscribe.
//!
//! [`Access`] holds a node's users, rules and bans, and [`AccessPort`] answers the broker's
//! questions from them. The formats and algorithms are in the pure crate `spanmq-access`. This
//! crate adds the I/O: files, the replicated state, password threads and HTTP services.
//!
//! A login starts in `access`, which checks `bans` and then asks `sites`, the `chain` of HTTP and
//! JWT authenticators, or the built-in users in `logins`. `authorize` applies the `rules` and
//! the `database` of rules per user to publishes and subscriptions. `tasks` keeps them up to date.
//! `upgrade` keeps the JWT logins of an upgraded cluster as they were.
//! `revoked_users` ends what a removed user or a former superuser has.
//! `link_access` exempts links from the rules that are copied from another region.
//! `passwords` runs the slow password checks, and `sharing` copies their results between members.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod access;
mod auth_result;
mod authorize;
mod bans;
mod chain;
mod database;
mod deleted_users;
mod file_changes;
mod link_access;
mod link_limits;
mod logins;
mod passwords;
mod revoked_users;
mod rules;
mod services;
mod sharing;
mod sites;
mod tasks;
mod tokens;
mod upgrade;
mod views;

pub use access::{Access, AccessPort, api_keys};
