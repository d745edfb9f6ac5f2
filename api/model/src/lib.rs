//! JSON bodies of the REST API, shared with tests. Pure.
//!
//! Requests refuse unknown fields; passwords and secrets in them are a redacting type, so a request
//! can be logged. Answers leave absent fields out instead of writing null.

mod access;
mod bans;
mod clients;
mod emqx;
mod homes;
mod link_summary;
mod links;
mod listeners;
mod messages;
mod operations;
mod secret;
mod sites;
mod web;

pub use access::*;
pub use bans::*;
pub use clients::*;
pub use emqx::*;
pub use homes::*;
pub use link_summary::LinkSummary;
pub use links::*;
pub use listeners::*;
pub use messages::*;
pub use operations::*;
pub use secret::Secret;
pub use sites::*;
pub use web::*;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Every refusal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErrorBody {
    /// For programs, such as `NOT_FOUND`.
    pub code: String,
    /// For people: what, where, and what to do. For a schema violation of a link, JSON text.
    pub message: String,
}

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Page<T> {
    /// The rows.
    pub data: Vec<T>,
    /// Where the list goes on.
    pub meta: PageMeta,
}

impl<T> Page<T> {
    /// The same page with other rows.
    pub fn map<U>(self, change: impl FnMut(T) -> U) -> Page<U> {
        Page { data: self.data.into_iter().map(change).collect(), meta: self.meta }
    }
}

/// Which page of a list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub struct PageQuery {
    /// Rows per page, 1 to 10,000. Default: 100.
    pub limit: Option<usize>,
    /// The number of the page, from 1. Pages shift when rows come or go; `cursor` avoids that.
    pub page: Option<usize>,
    /// From the last page's `meta.cursor`.
    pub cursor: Option<String>,
}

/// Where a list goes on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PageMeta {
    /// Rows asked for.
    pub limit: usize,
    /// The number of this page, if it was not asked for by cursor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<usize>,
    /// Rows of all pages, where that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<usize>,
    /// Whether there is more.
    pub hasnext: bool,
    /// Pass it as `cursor` for the next page; absent at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Query parameters that were ignored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Nodes that did not answer: their rows are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
}
