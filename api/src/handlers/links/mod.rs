//! `/cluster/links` in two dialects: EMQX's, and the "document" dialect of the user guide
//! (docs/dev/link-protocol.md#rest). They offer the same operations, and differ in status values
//! and metrics.

mod accept;
mod approve;
mod events;
mod explain;
mod invitation;
mod invited;
mod read;
mod routes;
mod send_warnings;
mod stuck;
mod test;
mod write;

use spanmq_api_model::{
    AcceptInvitation, ExplainQuery, Explanation, IssuedClusterInvitation, LinkBody, LinkEvent,
    LinkListOptions, LinkMetricsView, LinkOptions, LinkRoutes, LinkRoutesQuery, LinkUpdateOptions,
    LinkView, NewClusterInvitation, ProbeView,
};
use spanmq_link_protocol::status::Dialect;

use crate::shared::Shared;
use crate::table::{Op, Table, op};

pub(super) use read::list_as;

const LIST: &str = "/cluster/links";
/// The link path that always responds in EMQX's format. It must be matched before
/// `/cluster/links/{name}`.
const EMQX: &str = "/cluster/links/link/{name}";
const DOCUMENT: &str = "/cluster/links/{name}";

fn link(summary: &'static str) -> Op {
    op("cluster links", summary).query::<LinkOptions>()
}

pub(crate) fn endpoints(table: &mut Table) {
    let list = op("cluster links", "Lists the links with their state.");
    table.get(
        LIST,
        list.query::<LinkListOptions>().list::<LinkView>(200).fails(&[400]),
        read::list,
    );
    table.post(
        LIST,
        link("Creates a link.").body::<LinkBody>().json::<LinkView>(201).fails(&[503]),
        write::create,
    );
    table.put(
        LIST,
        link("Creates or updates a link by name. An array replaces all links.")
            .conditional()
            .body::<LinkBody>()
            .json::<LinkView>(200)
            .json::<LinkView>(201)
            .fails(&[412, 503]),
        write::upsert_or_replace,
    );
    table.post(
        "/cluster/invitation",
        op(
            "sites",
            "Accepts the invitation of a hub or cluster: logs in there, then stores the link.",
        )
        .body::<AcceptInvitation>()
        .json::<LinkView>(200)
        .fails(&[409, 412, 429, 503]),
        accept::accept,
    );
    table.post(
        "/cluster/invitations",
        op("cluster links", "Invites a cluster to a link. The token is shown only once.")
            .conditional()
            .body::<NewClusterInvitation>()
            .json::<IssuedClusterInvitation>(201)
            .fails(&[409, 503]),
        invitation::invite,
    );
    extensions(table);
    invited::endpoints(table);
    approve::endpoints(table);
    stuck::endpoints(table);
    emqx(table);
    document(table);
}

/// Registers the endpoints that EMQX does not have. Their paths hide links named `test` or
/// `explain`, which remain reachable at `/cluster/links/link/{name}`.
fn extensions(table: &mut Table) {
    table.get(
        "/cluster/links/explain",
        op("cluster links", "Explains for each link whether it would forward a topic, and why.")
            .query::<ExplainQuery>()
            .json::<Explanation>(200)
            .fails(&[400]),
        explain::explain,
    );
    table.post(
        "/cluster/links/test",
        op("cluster links", "Tests a link configuration step by step without storing it.")
            .body::<LinkBody>()
            .json::<ProbeView>(200),
        test::test,
    );
    table.get(
        "/cluster/links/link/{name}/routes",
        op("cluster links", "Lists the routes learnt from and announced to the remote.")
            .query::<LinkRoutesQuery>()
            .json::<LinkRoutes>(200)
            .fails(&[400, 404]),
        routes::routes,
    );
    table.get(
        "/cluster/links/link/{name}/events",
        op("cluster links", "Lists the recent state changes of a link on all nodes.")
            .list::<LinkEvent>(200)
            .fails(&[404]),
        events::events,
    );
    let paused = |summary| link(summary).json::<LinkView>(200).fails(&[404, 503]);
    table.post(
        "/cluster/links/link/{name}/pause",
        paused("Pauses a link: messages are buffered instead of sent."),
        write::pause,
    );
    table.post(
        "/cluster/links/link/{name}/resume",
        paused("Resumes a paused link and sends its buffered messages."),
        write::resume,
    );
}

fn emqx(table: &mut Table) {
    table.get(EMQX, one_op(), read::one_emqx);
    table.put(EMQX, change_op(), write::update_emqx);
    table.delete(EMQX, delete_op(), write::delete);
    let metrics = "/cluster/links/link/{name}/metrics";
    table.get(metrics, metrics_op(), read::metrics_emqx);
    table.put("/cluster/links/link/{name}/metrics/reset", reset_op(), write::reset_metrics);
}

fn document(table: &mut Table) {
    table.get(DOCUMENT, one_op(), read::one_document);
    table.put(DOCUMENT, change_op(), write::update_document);
    table.delete(DOCUMENT, delete_op(), write::delete);
    table.get("/cluster/links/{name}/metrics", metrics_op(), read::metrics_document);
    table.put("/cluster/links/{name}/metrics/reset", reset_op(), write::reset_metrics);
}

fn one_op() -> Op {
    link("Shows a link with its state.").json::<LinkView>(200).fails(&[404])
}

fn change_op() -> Op {
    link("Replaces the configuration of a link.")
        .conditional()
        .query::<LinkUpdateOptions>()
        .body::<LinkBody>()
        .json::<LinkView>(200)
        .fails(&[404, 412, 503])
}

fn delete_op() -> Op {
    op("cluster links", "Deletes a link.").conditional().empty(204).fails(&[400, 404, 412, 503])
}

fn metrics_op() -> Op {
    op("cluster links", "Shows the metrics of a link.").json::<LinkMetricsView>(200).fails(&[404])
}

fn reset_op() -> Op {
    op("cluster links", "Resets the counters of a link on all running nodes.")
        .empty(204)
        .fails(&[404, 500])
}

/// Whether `/cluster/links` and `/cluster/links/{name}` respond with EMQX's status values or
/// SpanMQ's. `?style` decides, or else the configuration (R-10, D-3).
fn dialect(options: &LinkOptions, shared: &Shared) -> Dialect {
    let emqx = match options.style.as_deref() {
        Some(style) => style == "emqx",
        None => shared.config.links_style_emqx,
    };
    if emqx { Dialect::Emqx } else { Dialect::Guide }
}

fn is_local(options: &LinkOptions) -> bool {
    options.consistency.as_deref() == Some("local")
}
