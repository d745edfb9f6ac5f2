//! JSON bodies of the REST API, shared with tests. This crate does no I/O.
//!
//! Request types reject unknown fields. Passwords and secrets use a redacting type, so a request
//! can be logged. Responses omit absent fields instead of writing null.

mod access;
mod bans;
mod clients;
mod emqx;
mod exact;
mod homes;
mod invitations;
mod link_summary;
mod links;
mod listeners;
mod messages;
mod operations;
mod parameter;
mod provisioning;
mod regions;
mod secret;
mod sites;
mod stuck;
mod top;
mod traces;
mod usage;
mod waiting;
mod web;

pub use access::*;
pub use bans::*;
pub use clients::*;
pub use emqx::*;
pub use exact::ExactQuery;
pub use homes::*;
pub use invitations::*;
pub use link_summary::LinkSummary;
pub use links::*;
pub use listeners::*;
pub use messages::*;
pub use operations::*;
pub use provisioning::*;
pub use regions::*;
pub use secret::Secret;
pub use sites::*;
pub use stuck::*;
pub use top::*;
pub use traces::*;
pub use usage::*;
pub use waiting::*;
pub use web::*;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of every error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErrorBody {
    /// Machine-readable error code, such as `NOT_FOUND`.
    pub code: String,
    /// Human-readable text that says what went wrong, where, and what to do. For a schema violation
    /// in a link, it is JSON text.
    pub message: String,
}

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Page<T> {
    /// The rows.
    pub data: Vec<T>,
    /// Pagination details.
    pub meta: PageMeta,
}

impl<T> Page<T> {
    /// Converts each row and keeps the pagination details.
    pub fn map<U>(self, change: impl FnMut(T) -> U) -> Page<U> {
        Page { data: self.data.into_iter().map(change).collect(), meta: self.meta }
    }
}

/// Query parameters that select a page of a list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub struct PageQuery {
    /// Rows per page, 1 to 10,000. Default: 100.
    pub limit: Option<usize>,
    /// Page number, starting at 1; 0 also selects the first page. Pages shift when rows are added
    /// or removed; `cursor` avoids that, and takes precedence.
    #[serde(default, deserialize_with = "crate::parameter::unless_empty")]
    pub page: Option<usize>,
    /// The `meta.cursor` of the previous page.
    pub cursor: Option<String>,
}

/// Pagination details of a list response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PageMeta {
    /// The requested number of rows per page.
    pub limit: usize,
    /// The number of this page. Absent if the page was requested by cursor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<usize>,
    /// Total number of rows on all pages, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<usize>,
    /// Whether another page follows.
    pub hasnext: bool,
    /// Pass this value as `cursor` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Warnings about query parameters that were ignored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Nodes that did not respond. Their rows are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
}
