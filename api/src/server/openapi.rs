//! The table of all endpoints, and the OpenAPI 3.1 document that is generated from it.

use actix_web::HttpResponse;

use crate::handlers::{
    about, access, bans, clients, console, emqx, health, history, joining, links, listeners, live,
    maintenance, messages, metrics, nodes, operations, prometheus, retained, sites, support_bundle,
    top, traces, usage, waiting,
};
use crate::table::{Table, op};

/// Builds the table of all endpoints. Each HTTP worker builds its own copy.
pub(crate) fn table() -> Table {
    let mut table = Table::default();
    health::endpoints(&mut table);
    nodes::endpoints(&mut table);
    usage::endpoints(&mut table);
    joining::endpoints(&mut table);
    maintenance::endpoints(&mut table);
    links::endpoints(&mut table);
    sites::endpoints(&mut table);
    traces::endpoints(&mut table);
    top::endpoints(&mut table);
    emqx::endpoints(&mut table);
    clients::endpoints(&mut table);
    waiting::endpoints(&mut table);
    listeners::endpoints(&mut table);
    bans::endpoints(&mut table);
    messages::endpoints(&mut table);
    retained::endpoints(&mut table);
    metrics::endpoints(&mut table);
    prometheus::endpoints(&mut table);
    operations::endpoints(&mut table);
    live::endpoints(&mut table);
    access::endpoints(&mut table);
    console::endpoints(&mut table);
    history::endpoints(&mut table);
    about::endpoints(&mut table);
    support_bundle::endpoints(&mut table);
    table.get("/openapi.json", op("health", "Returns this document.").any_json(200), document);
    table
}

/// The OpenAPI document, exactly as it is checked in at `docs/openapi.json`.
#[must_use]
pub fn openapi_json() -> String {
    let mut text = table().document().to_pretty_json().unwrap_or_default();
    text.push('\n');
    text
}

async fn document() -> HttpResponse {
    HttpResponse::Ok().content_type("application/json").body(openapi_json())
}
