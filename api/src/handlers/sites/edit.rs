//! `PUT /sites/{name}`: changes a site's terms. The hub enforces them at once, and the site applies
//! its new topics when it has reconnected. A direction beyond the site's ceiling awaits approval there.

use actix_web::{HttpResponse, web};
use spanmq_api_model::{NewSubscription, SiteChange};
use spanmq_link_protocol::topics::PREFIX;
use spanmq_reason_code::ReasonCode;
use spanmq_sites::{Site, Terms, login_name};
use spanmq_state::State;
use spanmq_state::command::Subscription;
use spanmq_topic::{intersect, is_subset};

use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::question::{Question, ask_all, gather};
use crate::revisions::{Seen, retried, tagged};
use crate::shared::Shared;

/// The Retain Handling that sends no retained messages.
const NO_RETAINED: u8 = 2;

pub(super) async fn edit(
    shared: web::Data<Shared>,
    name: web::Path<String>,
    seen: Seen,
    Body(change): Body<SiteChange>,
) -> ApiResult<HttpResponse> {
    let attempt = async || store(&shared, &name, seen, change.clone()).await;
    let (old, site) = retried(&*shared.node, attempt).await?;
    if (site.edited_ms, site.terms.max_age_s) != (old.edited_ms, old.terms.max_age_s) {
        // A connection keeps the rights of its login, so the site must log in again.
        ask_all(&*shared.node, &Question::CatchUp).await;
        super::disconnect(&shared, &site.name, false).await;
    }
    narrow_subscriptions(&shared, &site).await?;
    let reports = shared.node.linking().site_reports(std::slice::from_ref(&site.name)).await;
    let state = shared.node.get(State::clone);
    let site = super::view(site, None, reports.get(&*name), &state);
    Ok(tagged(site.revision, site))
}

/// Stores the change, and returns the site before and after it.
async fn store(
    shared: &Shared,
    name: &str,
    seen: Seen,
    change: SiteChange,
) -> ApiResult<(Site, Site)> {
    let old = super::get(shared, name, seen)?;
    let former = old.terms.clone();
    let terms = Terms {
        to_site: change.to_site.unwrap_or(former.to_site),
        from_site: change.from_site.unwrap_or(former.from_site),
        max_age_s: change.max_age_s.or(former.max_age_s).filter(|it| *it > 0),
        allow_trace: change.allow_trace.unwrap_or(former.allow_trace),
        ..former
    };
    let site = old.clone().edited(terms, spanmq_mqtt::unix_ms());
    let mut site = site.map_err(|error| ApiError::bad_request(error.to_string()))?;
    site.edit_revision = Some(crate::handlers::access::propose(&*shared.node, site.put()).await?);
    Ok((old, site))
}

/// Reduces the site's subscriptions to its topics, because they keep filling its queue while it is
/// away. One that is partly allowed is first replaced by that part, so that no allowed message is missed.
async fn narrow_subscriptions(shared: &Shared, site: &Site) -> ApiResult<()> {
    let (client_id, allowed) = (login_name(&site.name), site.admitted().received_at_hub());
    let is_allowed =
        |filter: &str| filter.starts_with(PREFIX) || allowed.iter().any(|it| is_subset(filter, it));
    let withdrawn = shared.node.get(|state| {
        let all = state.sessions().get(&client_id).into_iter().flat_map(|it| it.subscriptions());
        Vec::from_iter(all.filter(|it| !is_allowed(&it.filter)).cloned())
    });
    for Subscription { filter, options, .. } in withdrawn {
        for topic in allowed.iter().filter_map(|it| intersect(&filter, it)) {
            let (qos, nl, rap) = (options & 3, options >> 2 & 1, options >> 3 & 1);
            let part = NewSubscription { topic, qos, nl, rap, rh: NO_RETAINED };
            ask_session(shared, Question::Subscribe(client_id.clone(), part)).await?;
        }
        ask_session(shared, Question::Unsubscribe(client_id.clone(), filter.to_string())).await?;
    }
    Ok(())
}

/// Fails only if asking again may help. A refused subscription must not keep a withdrawn one alive.
async fn ask_session(shared: &Shared, question: Question) -> ApiResult<()> {
    let (codes, _) = gather::<Option<ReasonCode>>(&*shared.node, &question, None).await;
    match codes.into_iter().find_map(|(_, code)| code) {
        None | Some(ReasonCode::UNSPECIFIED_ERROR | ReasonCode::SERVER_UNAVAILABLE) => {
            Err(ApiError::unavailable(
                "The edit is stored, but the site's session is unreachable or moving, so it still \
                 has subscriptions to withdrawn topics; repeat the edit",
            ))
        }
        Some(_) => Ok(()),
    }
}
