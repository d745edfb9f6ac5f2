//! The REST API: its handlers, and the queries that combine the status of all nodes.
//!
//! Any node accepts any request (docs/openapi.json). Writes are commands to the replicated state.
//! Reads wait until this node has caught up with the leader, unless `?consistency=local` is set.
//! Node-local data is requested from all nodes in parallel, and a node that does not respond within
//! 5 s is marked as unreachable.
//!
//! *Invariants*:
//! - Only `/livez`, `/readyz`, the login endpoints and the static files of the web UI and
//!   `/api-docs` need no credentials. Without them, `/status` shows only readiness.
//! - Every endpoint is declared once, in a table that generates both the server's routes and the
//!   OpenAPI document.
//! - Responses that are served without a majority are marked as stale.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod addresses;
mod audit;
mod auth;
pub mod bans;
mod body;
mod config;
mod copies;
mod error;
mod faults;
mod handlers;
mod health_checks;
mod history;
mod local_logins;
mod logins;
mod padding;
mod paging;
mod partial;
mod passwords;
mod paths;
mod payloads;
pub mod ports;
mod question;
mod records;
mod revisions;
mod route_table;
pub mod rule_sets;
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
pub use health_checks::HealthChecks;
pub use history::History;
pub use local_logins::LocalLogins;
pub use question::{
    answer,
    links::{LinkValues, link_values},
};
pub use records::{ClusterRules, has_mqtt_users, mqtt_user};
pub use server::openapi::openapi_json;
pub use server::{Api, Sockets, serve};
/// REST types that the node's implementations of `Node` and `WaitingNode` use.
pub use spanmq_api_model::{
    BalancingInfo, BalancingState, DiskUsage, HomeCopy, HomeInfo, HomeMove, HomeState, HomesInfo,
    InitCluster, JoinCluster, MemoryUsage, NodeLoad, NodeUsage, RuleDatabase, UsageKind, UsagePart,
};
pub use waiting::{WaitingNode, serve_waiting};
