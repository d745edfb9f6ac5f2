//! The configuration of a node: turns HOCON, environment variables and flags into validated values,
//! each with its origin. Pure: the caller supplies the function that reads files.
//!
//! Defines the keys, their defaults and ranges, and the constraints between them. Links are
//! validated by `spanmq_link_protocol::config`, and rule and user files by `spanmq_access`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod api_listeners;
mod check;
mod check_access;
mod check_lifetimes;
mod check_links;
mod declare;
mod emqx_keys;
pub mod emqx_rules;
mod env;
mod error;
mod findings;
mod flags;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod hocon;
mod load;
mod model;
mod origin;
mod overlay;
mod reload;
mod render;
mod scalars;
mod setting;
mod tenants;
mod types;
mod units;
mod variables;

pub use check::{certificate_files, own_secrets};
pub use emqx_keys::keys_of_emqx;
pub use env::{Environment, RESERVED_ENVIRONMENT, is_for_spanmq};
pub use error::{ConfigError, ConfigErrors, Problem, Warning};
pub use flags::Flags;
pub use load::{Inputs, Loaded, document, load, schema, with_environment};
pub use model::*;
pub use origin::{KeyPath, Origin};
pub use reload::{needs_restart, waiting_for_restart};
pub use render::render;
pub use scalars::in_folder;
pub use setting::{Effective, is_content};
pub use spanmq_link_protocol::config::Secret;
pub use spanmq_text as text;
pub use types::{
    BindAddr, ByteSize, ClusterName, HostPort, Lifetime, NodeName, OrDisabled, OrInfinity, Rate,
};
