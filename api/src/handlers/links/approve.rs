//! What a site's operator agrees to: the contents of a token, and a hub's edit beyond the ceiling.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{InspectInvitation, InvitationView, LinkView, SiteFilters};
use spanmq_link_protocol::status::Dialect;
use spanmq_linking::link_spec;
use spanmq_sites::{Followed, Invitation, approve_edit};
use spanmq_state::command::{LinkCommand, LinkReply};
use spanmq_state::{Command, Reply, Subject};

use super::{read, write};
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::handlers::sites::{site_filters, site_topics};
use crate::logins::Caller;
use crate::revisions::{collided, retried};
use crate::shared::Shared;
use crate::table::{Table, op};

pub(super) fn endpoints(table: &mut Table) {
    table.post(
        "/cluster/invitation/inspect",
        op("sites", "Shows what accepting an invitation would grant, and changes nothing.")
            .body::<InspectInvitation>()
            .json::<InvitationView>(200),
        inspect,
    );
    table.post(
        "/cluster/links/link/{name}/approve",
        op(
            "sites",
            "Approves a hub's edit at a site. Give the filters of `pending_edit` for each direction \
             that you approve; they become a part of the ceiling.",
        )
        .body::<SiteFilters>()
        .json::<LinkView>(200)
        .fails(&[404, 409, 503]),
        approve,
    );
}

async fn inspect(Body(body): Body<InspectInvitation>) -> ApiResult<HttpResponse> {
    let Invitation { hub, terms, .. } = Invitation::parse(body.token.reveal())
        .map_err(|error| ApiError::bad_request(format!("token: {error}")))?;
    Ok(HttpResponse::Ok().json(InvitationView {
        hub,
        ceiling: terms.full_ceiling().map(site_filters),
        server: terms.server,
        tls: !terms.plaintext,
        to_site: terms.to_site,
        from_site: terms.from_site,
        allow_trace: terms.allow_trace,
    }))
}

/// Like the hub's edits, this also changes a link with `cluster.links_source = file`.
async fn approve(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    name: web::Path<String>,
    Body(filters): Body<SiteFilters>,
) -> ApiResult<HttpResponse> {
    shared.node.barrier().await?;
    read::get(&shared, &name).ok_or_else(|| ApiError::not_found(read::NOT_FOUND))?;
    let approved = site_topics(filters);
    if approved.is_empty() {
        return Err(ApiError::bad_request(
            "to_site, from_site: give the filters that you approve, from the link's pending_edit",
        ));
    }
    let attempt = async || {
        let Followed { link, mut settings, revision, .. } = shared
            .node
            .get(|state| approve_edit(state, &name, &approved))
            .map_err(|error| ApiError::new(409, "CONFLICT", format!("Not approved: {error}")))?;
        settings
            .push(Command::Link(LinkCommand::Update { spec: link_spec(&link), expected: None }));
        let subject = Subject::Link(name.as_str().into());
        let applied =
            shared.node.propose(Command::if_unchanged(subject, revision, settings)).await?;
        match applied.replies.first() {
            Some(Reply::Outdated { .. }) => Err(collided()),
            _ => Ok((link, applied)),
        }
    };
    let (link, applied) = retried(&*shared.node, attempt).await?;
    let Some(Reply::Link(LinkReply::Done { revision, .. } | LinkReply::Unchanged { revision })) =
        applied.replies.last()
    else {
        return Err(ApiError::not_found(read::NOT_FOUND));
    };
    tracing::info!(link = link.name, by = caller.name, ?approved, "the hub's edit is approved");
    write::settled(&shared, &link, *revision).await;
    Ok(HttpResponse::Ok().json(write::show(&shared, &name, Dialect::Guide).await?))
}
