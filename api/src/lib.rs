//! REST: handlers, and the status of all nodes in one answer.
//!
//! Any node takes any call. Writes are commands of the replicated state; reads wait until this
//! node has applied what the leader had (`?consistency=local` leaves that out); what only a node
//! itself knows is asked from all nodes at once, and one that does not answer in 5 s is marked
//! (docs/openapi.json).
//!
//! *Invariants*: only `/livez`, `/readyz` and the logins answer without credentials, beside the files of
//! the web UI and of `/api-docs`; every endpoint is declared once, in a table from which server and
//! OpenAPI document are made; what is shown without a majority is marked.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod addresses;
mod audit;
mod auth;
pub mod bans;
mod body;
mod config;
mod error;
mod faults;
mod handlers;
mod health_checks;
mod history;
mod logins;
mod paging;
mod passwords;
mod paths;
pub mod ports;
mod question;
mod records;
mod route_table;
mod server;
mod shared;
mod stale;
mod table;
mod time;
mod token;
mod unknown_parameters;
mod waiting;

pub use audit::AuditLog;
pub use config::{ApiConfig, HttpsConfig, OidcConfig};
pub use handlers::access::{BootstrapError, FirstAdmin, bootstrap_admin};
pub use handlers::links::spec as link_spec;
pub use health_checks::HealthChecks;
pub use history::History;
pub use question::{
    answer,
    links::{LinkValues, link_values},
};
pub use records::{ClusterRules, has_mqtt_users, mqtt_user};
pub use server::openapi::openapi_json;
pub use server::{Api, Sockets, serve};
/// What a waiting node can be asked for.
pub use spanmq_api_model::{HomeCopy, HomeInfo, HomeState, HomesInfo, InitCluster, JoinCluster};
pub use waiting::{WaitingNode, serve_waiting};
