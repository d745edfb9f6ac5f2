//! Invitations for cluster links (decision 59): `POST /cluster/invitations`, and the invitation with
//! which the other cluster answers one.

use std::sync::Arc;

use actix_web::{HttpResponse, web};
use spanmq_api_model::{
    AcceptInvitation, IssuedClusterInvitation, NewClusterInvitation, NewInvitation, RegionSettings,
    SiteTrust,
};
use spanmq_link_protocol::config::{LinkConfig, Region};
use spanmq_link_protocol::reason::Reason;
use spanmq_sites::{Invitation, Invitee, Site};
use spanmq_state::State;

use super::read;
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::handlers::sites::invite::issue;
use crate::revisions::Seen;
use crate::shared::Shared;
use crate::time::rfc3339_ms;

pub(super) async fn invite(
    shared: web::Data<Shared>,
    seen: Seen,
    Body(new): Body<NewClusterInvitation>,
) -> ApiResult<HttpResponse> {
    let conflict = |message: String| Err(ApiError::new(409, "CONFLICT", message));
    let NewClusterInvitation { name, topics, topics_back, sync_retained, allow_trace, .. } = new;
    if *name == *shared.node.cluster_name() {
        return Err(ApiError::bad_request(
            "name: this is this cluster's own; give that of the other cluster",
        ));
    }
    if shared.config.links_from_file {
        return conflict(
            "`cluster.links_source` is `file`, so an invitation cannot create a link".into(),
        );
    }
    if !new.replace && shared.node.get(|state| state.links().get(&name).is_some()) {
        return conflict(format!("Link {name} exists; --replace lets the invitation take it over"));
    }
    let region = region(&shared, &name, new.region.unwrap_or_default())?;
    let invitation = NewInvitation {
        name,
        to_site: topics_back.or_else(|| topics.clone()),
        from_site: topics,
        sync_retained,
        allow_trace,
        server: new.server,
        trust: new.trust,
        cacert: new.cacert,
        valid_s: new.valid_s,
        replace: new.replace,
        ..NewInvitation::default()
    };
    let (invitation, record) = issue(&shared, Invitee::Cluster, invitation, region, seen).await?;
    let issued = IssuedClusterInvitation {
        token: invitation.reveal(),
        expires_at: rfc3339_ms(record.expires_ms),
    };
    Ok(HttpResponse::Created().insert_header(("cache-control", "no-store")).json(issued))
}

/// The `region` settings of an invitation. An absent key keeps its value from the link `name`, or else
/// from the previous invitation.
fn region(shared: &Shared, name: &str, given: RegionSettings) -> ApiResult<Region> {
    let former = match read::get(shared, name) {
        Some(link) => Some(read::parsed(shared, &link)?.region),
        None => shared.node.get(|it| Some(Site::of(it, Invitee::Cluster, name)?.terms.region)),
    };
    let Region { clients, logins_from } = former.unwrap_or_default();
    Ok(Region {
        clients: given.clients.unwrap_or(clients),
        logins_from: given.logins_from.or(logins_from).filter(|name| !name.is_empty()),
    })
}

/// Invites the cluster that has issued `invitation`, and has it create its half. `link` is this
/// cluster's half, which is not stored yet.
pub(super) async fn answer(
    shared: &Shared,
    invitation: &Invitation,
    link: &Arc<LinkConfig>,
    accept: AcceptInvitation,
) -> ApiResult<()> {
    let (linking, terms) = (shared.node.linking(), invitation.terms.reversed());
    let refused = |reason: Reason| {
        ApiError::new(409, "NOT_ACCEPTED", format!("{}: {reason}", reason.word.as_str()))
    };
    let is_plaintext = invitation.terms.plaintext;
    if accept.trust == Some(SiteTrust::Plaintext) && !is_plaintext {
        return Err(ApiError::bad_request(
            "trust: the invitation has TLS, so both halves must have it",
        ));
    }
    let default = if is_plaintext { SiteTrust::Plaintext } else { SiteTrust::Listener };
    let counterpart = NewInvitation {
        name: invitation.hub.clone(),
        to_site: Some(terms.to_site),
        from_site: Some(terms.from_site),
        sync_retained: Some(terms.sync_retained),
        allow_trace: Some(terms.allow_trace),
        server: accept.server,
        trust: accept.trust.or(accept.cacert.is_none().then_some(default)),
        cacert: accept.cacert,
        replace: true,
        ..NewInvitation::default()
    };
    // Log in first, because a new invitation ends the login of a link that works.
    linking.send_counterpart(link.clone(), None).await.map_err(refused)?;
    let is_new =
        Site::of(&shared.node.get(State::clone), Invitee::Cluster, &invitation.hub).is_none();
    let (counterpart, record) =
        issue(shared, Invitee::Cluster, counterpart, terms.region, Seen::default()).await?;
    let sent = linking.send_counterpart(link.clone(), Some(counterpart.reveal())).await;
    if sent.is_err() && is_new {
        crate::handlers::access::propose(&*shared.node, record.delete()).await?;
    }
    sent.map_err(refused)
}
