//! `PUT /sites/{name}`: changes a site's terms. The hub enforces them at once, and the site applies
//! its new topics when it has reconnected.

use actix_web::{HttpResponse, web};
use spanmq_api_model::SiteChange;
use spanmq_link_protocol::topics::PREFIX;
use spanmq_sites::{Site, Terms, login_name};
use spanmq_state::State;
use spanmq_state::command::CONTROL_LEVEL;
use spanmq_topic::is_subset;

use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::question::{Question, ask_all};
use crate::shared::Shared;

pub(super) async fn edit(
    shared: web::Data<Shared>,
    name: web::Path<String>,
    Body(change): Body<SiteChange>,
) -> ApiResult<HttpResponse> {
    let state = shared.node.get(State::clone);
    let old = Site::find(&state, &name)
        .ok_or_else(|| ApiError::not_found(format!("Site not found: {name}")))?;
    if let Some(node) = state.cluster().member_below(CONTROL_LEVEL) {
        let message = format!("Node {node} cannot pass changes on to a site; upgrade it first");
        return Err(ApiError::new(409, "CONFLICT", message));
    }
    let former = old.terms.clone();
    let terms = Terms {
        to_site: change.to_site.unwrap_or(former.to_site),
        from_site: change.from_site.unwrap_or(former.from_site),
        max_age_s: change.max_age_s.or(former.max_age_s).filter(|it| *it > 0),
        allow_trace: change.allow_trace.unwrap_or(former.allow_trace),
        ..former
    };
    let site = old.clone().edited(terms, spanmq_mqtt::unix_ms());
    let site = site.map_err(|error| ApiError::bad_request(error.to_string()))?;
    crate::handlers::access::propose(&*shared.node, site.put()).await?;
    if (site.edited_ms, site.terms.max_age_s) != (old.edited_ms, old.terms.max_age_s) {
        apply_to_session(&shared, &site).await;
    }
    let reports = shared.node.linking().site_reports().await;
    let state = shared.node.get(State::clone);
    Ok(HttpResponse::Ok().json(super::view(site, None, reports.get(&*name), &state)))
}

/// Makes the site log in again, because a connection keeps the rights of its login. Also ends the
/// subscriptions that it may no longer have, which would fill its queue while it is away.
async fn apply_to_session(shared: &Shared, site: &Site) {
    let (node, client_id) = (&*shared.node, login_name(&site.name));
    ask_all(node, &Question::CatchUp).await;
    super::disconnect(shared, &site.name, false).await;
    let allowed = site.terms.received_at_hub();
    let is_withdrawn = |filter: &String| {
        !filter.starts_with(PREFIX) && !allowed.iter().any(|it| is_subset(filter, it))
    };
    let withdrawn = shared.node.get(|state| {
        let all =
            state.sessions().get(&client_id).into_iter().flat_map(|it| it.subscriptions().iter());
        Vec::from_iter(all.map(|it| it.filter.to_string()).filter(is_withdrawn))
    });
    for filter in withdrawn {
        ask_all(node, &Question::Unsubscribe(client_id.clone(), filter)).await;
    }
}
