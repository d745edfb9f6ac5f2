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

mod about;
mod access;
mod audit;
mod auth;
mod body;
mod clients;
mod compress;
mod console;
mod dashboard;
#[cfg(feature = "testing")]
mod debug;
mod error;
mod faults;
mod health;
mod history;
mod links;
mod live;
mod maintenance;
mod messages;
mod metrics;
mod nodes;
mod openapi;
mod operations;
mod paging;
pub mod ports;
mod prometheus;
mod question;
mod records;
mod retained;
mod server;
mod sites;
mod stale;
mod table;
mod viewer;
mod waiting;

pub use access::{BootstrapError, FirstAdmin, OidcConfig, bootstrap_admin};
pub use audit::AuditLog;
pub use history::History;
pub use openapi::openapi_json;
pub use question::{
    answer,
    links::{LinkValues, link_values},
};
pub use records::{ClusterRules, has_mqtt_users, mqtt_user};
pub use server::{Api, ApiConfig, HttpsConfig, serve};
/// What a waiting node can be asked for.
pub use spanmq_api_model::{HomeCopy, HomeInfo, HomeState, HomesInfo, InitCluster, JoinCluster};
pub use waiting::{WaitingNode, serve_waiting};
