//! Lists, renews and withdraws the invitations that this cluster has issued to others (decision 99).

use actix_web::{HttpResponse, web};
use spanmq_api_model::{
    ClusterInvitationStatus as Status, ClusterInvitationView, IssuedClusterInvitation,
    NewClusterInvitation, PageQuery, RenewInvitation,
};
use spanmq_sites::{Invitee, Site};
use spanmq_state::{AccessKind, State};

use super::invitation;
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::handlers::access::{blocking, revoke_seen};
use crate::paging::Paging;
use crate::revisions::Seen;
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::{now_ms, rfc3339_ms};

pub(super) fn endpoints(table: &mut Table) {
    table.get(
        "/cluster/invitations",
        op("cluster links", "Lists the invitations of other clusters by name, without tokens.")
            .query::<PageQuery>()
            .page::<ClusterInvitationView>()
            .fails(&[400]),
        list,
    );
    table.post(
        "/cluster/invitations/{name}/renew",
        op("cluster links", "Replaces the token of an invitation that no link uses yet.")
            .conditional()
            .body::<RenewInvitation>()
            .json::<IssuedClusterInvitation>(201)
            .fails(&[404, 409, 503]),
        renew,
    );
    table.delete(
        "/cluster/invitations/{name}",
        op("cluster links", "Withdraws an invitation that no link uses yet.")
            .conditional()
            .empty(204)
            .fails(&[404, 409, 503]),
        withdraw,
    );
}

fn status(state: &State, invited: &Site) -> Status {
    match invited.accepted_ms {
        None if invited.has_lapsed(now_ms()) => Status::Expired,
        None => Status::Invited,
        Some(_) if state.links().get(&invited.name).is_none() => Status::Incomplete,
        Some(_) => Status::Accepted,
    }
}

fn view(state: &State, invited: Site) -> ClusterInvitationView {
    ClusterInvitationView {
        status: status(state, &invited),
        name: invited.name,
        revision: invited.edit_revision.unwrap_or(0),
        issued_at: rfc3339_ms(invited.issued_ms),
        expires_at: invited.accepted_ms.is_none().then(|| rfc3339_ms(invited.expires_ms)),
        server: invited.terms.server,
        tls: !invited.terms.plaintext,
        topics: invited.terms.from_site,
        topics_back: invited.terms.to_site,
    }
}

async fn list(shared: web::Data<Shared>, query: web::Query<PageQuery>) -> ApiResult<HttpResponse> {
    let (paging, state) = (Paging::of(&query)?, shared.node.get(State::clone));
    let [after] = paging.after::<1>()?.unwrap_or_default();
    let page = blocking(move || {
        let names = Site::names_of(&state, Invitee::Cluster).filter(|name| *name > after.as_str());
        let rows = names.filter_map(|name| Site::of(&state, Invitee::Cluster, name));
        Ok(paging.counted(rows, |last| vec![last.name.clone()]).map(|it| view(&state, it)))
    });
    Ok(HttpResponse::Ok().json(page.await?))
}

/// The invitation of `name`, unless a link depends on it. The caller's list may be older than the
/// acceptance, and a change would then cut a link that works.
fn unused(shared: &Shared, name: &str, instead: &str) -> ApiResult<Site> {
    shared.node.get(|state| match Site::of(state, Invitee::Cluster, name) {
        None => Err(ApiError::not_found(format!("Cluster {name} has no invitation"))),
        Some(invited) if status(state, &invited) == Status::Accepted => {
            let message = format!("Cluster {name} has accepted this invitation; {instead}");
            Err(ApiError::new(409, "CONFLICT", message))
        }
        Some(invited) => Ok(invited),
    })
}

async fn renew(
    shared: web::Data<Shared>,
    name: web::Path<String>,
    seen: Seen,
    Body(RenewInvitation { valid_s }): Body<RenewInvitation>,
) -> ApiResult<HttpResponse> {
    let name = unused(&shared, &name, "to link it again, invite it with --replace")?.name;
    let new = NewClusterInvitation { name, valid_s, replace: true, ..Default::default() };
    invitation::invite(shared, seen, Body(new)).await
}

async fn withdraw(
    shared: web::Data<Shared>,
    name: web::Path<String>,
    seen: Seen,
) -> ApiResult<HttpResponse> {
    let invited = unused(&shared, &name, "delete the link to end its login")?;
    seen.check("invitation", invited.edit_revision.unwrap_or(0))?;
    let (read, record) = (Seen(invited.revision()), invited.record_name());
    revoke_seen(&*shared.node, read, ("invitation", AccessKind::User, &record)).await?;
    Ok(HttpResponse::NoContent().finish())
}
