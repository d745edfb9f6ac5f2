//! `POST /cluster/invitation`: tests the login of an invitation, and stores the link if the hub or
//! other cluster admits it.

use std::sync::Arc;

use actix_web::{HttpResponse, web};
use spanmq_api_model::AcceptInvitation;
use spanmq_link_protocol::config::PathBase;
use spanmq_link_protocol::reason::ReasonWord;
use spanmq_link_protocol::status::Dialect;
use spanmq_linking::link_spec;
use spanmq_sites::{Acceptance, Invitation};
use spanmq_state::State;
use spanmq_state::command::LinkCommand;

use super::{invitation, test, write};
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::logins::Caller;
use crate::shared::Shared;

pub(super) async fn accept(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    body: Body<AcceptInvitation>,
) -> ApiResult<HttpResponse> {
    let conflict = |why: &str| ApiError::new(409, "CONFLICT", format!("Not accepted: {why}"));
    shared.node.barrier().await?;
    let invitation = Invitation::parse(body.0.token.reveal())
        .map_err(|error| ApiError::bad_request(format!("token: {error}")))?;
    let AcceptInvitation { name, server, trust, cacert, .. } = &body.0;
    let (is_cluster, has_address) =
        (invitation.terms.is_cluster, server.is_some() || trust.is_some() || cacert.is_some());
    if is_cluster && name.is_some() {
        return Err(ApiError::bad_request(
            "name: a cluster link is named after its remote; leave it out",
        ));
    }
    if !is_cluster && has_address {
        return Err(ApiError::bad_request(
            "server, trust, cacert: a hub does not connect to its sites; leave them out",
        ));
    }
    if shared.config.links_from_file {
        return Err(conflict("`cluster.links_source` is `file`; set SPANMQ_LINK_TOKEN instead"));
    }
    let acceptance = invitation
        .accept(&shared.node.get(State::clone), body.0.name.as_deref())
        .map_err(|error| conflict(&error.to_string()))?;
    let settings = acceptance.settings();
    let Acceptance { link, replaces, is_change, is_superseded } = acceptance;
    if is_superseded {
        return Err(conflict(&format!("link {} has a later invitation", link.name)));
    }
    write::check_nodes(&shared, &link, PathBase::Create).await?;
    let link = Arc::new(link);
    if is_cluster {
        invitation::answer(&shared, &invitation, &link, body.0).await?;
    } else {
        let probe = test::probe(&shared, link.clone()).await?;
        // The hub may have withdrawn topics of the token. The link then gets the new ones from it.
        let reason = probe.reason.filter(|it| it != ReasonWord::SubscriptionDenied.as_str());
        if let Some((reason, message)) = reason.zip(probe.message) {
            return Err(ApiError::new(409, "NOT_ACCEPTED", format!("{reason}: {message}")));
        }
    }
    if !settings.is_empty() {
        shared.node.propose(settings).await?;
    }
    if is_change {
        let spec = link_spec(&link);
        let (what, command) = match replaces {
            None => ("Create", LinkCommand::Create(spec)),
            expected => ("Update", LinkCommand::Update { spec, expected }),
        };
        let revision = write::propose(&shared, &caller, what, command).await?;
        write::settled(&shared, &link, revision).await;
    }
    Ok(HttpResponse::Ok().json(write::show(&shared, &link.name, Dialect::Guide).await?))
}
