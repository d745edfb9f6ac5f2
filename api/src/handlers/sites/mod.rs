//! `/sites`: a hub invites, lists, edits and revokes its sites. The site's side is in `links::accept`.

mod edit;
pub(crate) mod invite;
mod rotation;

use std::collections::HashMap;

use actix_web::{HttpResponse, web};
use spanmq_api_model::{
    Client, IssuedInvitation, LinkWarning, NewInvitation, SiteBacklogView, SiteChange, SiteFilters,
    SiteHealthView, SiteStatus, SiteView, SitesQuery,
};
use spanmq_link_protocol::config::{SiteDirection, SiteTopics};
use spanmq_link_protocol::hub::SiteHealth;
use spanmq_link_protocol::reason::ReasonWord;
use spanmq_linking::ReportedState;
use spanmq_sites::{LOGIN_PREFIX, SelfSigned, Site, login_name};
use spanmq_state::State;

use super::kick::{end_unserved, kick_one};
use crate::error::{ApiError, ApiResult};
use crate::paging::limit_of;
use crate::question::clients::{ClientFilter, MoreConditions};
use crate::question::{Question, gather};
use crate::revisions::{Seen, collided, retried, tagged};
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::rfc3339_ms;

/// Maximum number of sites per hub.
const SITES_MAX: usize = 10_000;
/// Maximum number of sites whose clients are looked up by ID, so that the question to the nodes
/// stays far below its size limit. For more, they search their sessions.
const LOOKUPS_MAX: usize = 2_000;

pub(crate) fn endpoints(table: &mut Table) {
    let listing = op("sites", "Lists the sites of this hub by name.").query::<SitesQuery>();
    table.get("/sites", listing.page::<SiteView>().fails(&[400]), list);
    table.post(
        "/sites",
        op("sites", "Invites a site. The token is shown only once.")
            .conditional()
            .body::<NewInvitation>()
            .json::<IssuedInvitation>(201)
            .fails(&[409, 503]),
        invite::invite,
    );
    table.get(
        "/sites/{name}",
        op("sites", "Shows a site.").json::<SiteView>(200).fails(&[404]),
        one,
    );
    table.put(
        "/sites/{name}",
        op("sites", "Changes a site's topics or limits. Topics beyond the site's ceiling await its approval.")
            .conditional()
            .body::<SiteChange>()
            .json::<SiteView>(200)
            .fails(&[404, 409, 503]),
        edit::edit,
    );
    table.delete(
        "/sites/{name}",
        op("sites", "Revokes an invitation, disconnects the site and discards its queue.")
            .conditional()
            .empty(204)
            .fails(&[404, 503]),
        revoke,
    );
    rotation::endpoints(table);
}

pub(super) async fn list(
    shared: web::Data<Shared>,
    query: web::Query<SitesQuery>,
) -> ApiResult<HttpResponse> {
    let (limit, state) = (limit_of(query.limit)?, shared.node.get(State::clone));
    let names = candidates(&state, &query, limit);
    let cursor = |last: &SiteView| last.name.clone();
    // Without sites, do not wait for a member that hangs: `cluster status` asks every cluster.
    if names.is_empty() {
        let page = super::clients::page(Vec::new(), limit, Vec::new(), cursor);
        return Ok(HttpResponse::Ok().json(page));
    }
    let question = Question::Clients(clients_of(&names));
    let linking = shared.node.linking();
    let gathering = gather::<Vec<Client>>(&*shared.node, &question, None);
    let ((rows, unreachable), reports) = tokio::join!(gathering, linking.site_reports(&names));
    let mut clients: Vec<_> = rows.iter().flat_map(|(_, rows)| rows).collect();
    // Sort by epoch, so that the map keeps the newer owner if two nodes report the same session
    // during a takeover.
    clients.sort_by_key(|client| client.epoch);
    let clients: HashMap<_, _> = clients.into_iter().map(|one| (&one.clientid, one)).collect();
    let sites = names
        .iter()
        .filter_map(|name| {
            let client = clients.get(&login_name(name)).copied();
            Some(view(Site::find(&state, name)?, client, reports.get(name), &state))
        })
        .filter(|site| query.status.is_none_or(|status| status == site.status));
    let sites = sites.take(limit + 1).collect();
    Ok(HttpResponse::Ok().json(super::clients::page(sites, limit, unreachable, cursor)))
}

async fn one(shared: web::Data<Shared>, name: web::Path<String>) -> ApiResult<HttpResponse> {
    let (site, names) = (get(&shared, &name, Seen::default())?, [name.into_inner()]);
    let (question, linking) = (Question::Clients(clients_of(&names)), shared.node.linking());
    let gathering = gather::<Vec<Client>>(&*shared.node, &question, None);
    let ((rows, _), reports) = tokio::join!(gathering, linking.site_reports(&names));
    let client = rows.iter().flat_map(|(_, rows)| rows).max_by_key(|client| client.epoch);
    let site = view(site, client, reports.get(&names[0]), &shared.node.get(State::clone));
    Ok(tagged(site.revision, site))
}

/// The site `name`, unless an operator has changed it since it was seen.
fn get(shared: &Shared, name: &str, seen: Seen) -> ApiResult<Site> {
    let site = shared.node.get(|state| Site::find(state, name));
    let site = site.ok_or_else(|| ApiError::not_found(format!("Site not found: {name}")))?;
    seen.check("site", site.edit_revision.unwrap_or(0)).map(|()| site)
}

/// The names of the sites on the page, and of the next one. With a `status`, those of all later
/// pages too, because only the nodes know which sites are connected.
fn candidates(state: &State, query: &SitesQuery, limit: usize) -> Vec<String> {
    let part = query.like_name.as_deref().unwrap_or_default();
    let names = Site::names_after(state, query.cursor.as_deref().unwrap_or_default());
    let names = names.filter(|name| name.contains(part)).map(str::to_owned);
    match query.status {
        Some(_) => names.collect(),
        None => names.filter(|name| Site::find(state, name).is_some()).take(limit + 1).collect(),
    }
}

/// Selects the clients of these sites.
fn clients_of(names: &[String]) -> ClientFilter {
    let by_id = || MoreConditions {
        client_ids: names.iter().map(|name| login_name(name)).collect(),
        ..MoreConditions::default()
    };
    ClientFilter {
        like_client_id: Some(LOGIN_PREFIX.to_owned()),
        limit: 2 * SITES_MAX,
        more: (names.len() <= LOOKUPS_MAX).then(by_id),
        ..ClientFilter::default()
    }
}

fn backlog(ReportedState { backlog, at_ms, .. }: &ReportedState) -> SiteBacklogView {
    let (messages, bytes, lag_ms) = (backlog.messages, backlog.bytes, backlog.lag_ms);
    SiteBacklogView { messages, bytes, lag_ms, reported_at: rfc3339_ms(*at_ms) }
}

fn health(report: &ReportedState) -> SiteHealthView {
    let SiteHealth { version, alarms, dropped, volume } = report.health.clone();
    let (volume_used, volume_limit) = volume.unzip();
    SiteHealthView { version, alarms, dropped, volume_used, volume_limit }
}

pub(super) fn site_topics(SiteFilters { to_site, from_site }: SiteFilters) -> SiteTopics {
    SiteTopics { to_site, from_site }
}

pub(super) fn site_filters(SiteTopics { to_site, from_site }: SiteTopics) -> SiteFilters {
    SiteFilters { to_site, from_site }
}

fn approval_warning(direction: SiteDirection) -> LinkWarning {
    LinkWarning {
        code: ReasonWord::EditNeedsApproval.as_str().to_owned(),
        message: format!(
            "{} goes beyond the site's ceiling, so its former filters stay in force until the site's \
             operator approves.",
            direction.name()
        ),
        advice: Some(
            "Ask the operator to run `spanmq link approve LINK` at the site. To withdraw a topic at \
             once, make an edit that stays within the ceiling."
                .to_owned(),
        ),
    }
}

fn view(
    mut site: Site,
    client: Option<&Client>,
    report: Option<&ReportedState>,
    state: &State,
) -> SiteView {
    let edit_pending = site.edit_after(report.and_then(|it| it.edited_ms)).is_some();
    let awaiting = site.awaiting_approval(report.and_then(|it| it.unapproved.as_ref()));
    let in_force = Some(site.in_force()).filter(|it| *it != site.terms.topics());
    let own = SelfSigned::find(state);
    let rotation_pending = site.needs_renewal(own.as_ref());
    site.terms.authorities = site.wanted_authorities(own.as_ref());
    let clientid = login_name(&site.name);
    let connected = client.filter(|client| client.connected);
    let (status, since) = match (site.accepted_ms, connected) {
        (None, _) if spanmq_mqtt::unix_ms() < site.expires_ms => {
            (SiteStatus::Invited, Some(rfc3339_ms(site.issued_ms)))
        }
        (None, _) => (SiteStatus::Expired, Some(rfc3339_ms(site.expires_ms))),
        (Some(_), Some(client)) => (SiteStatus::Connected, client.connected_at.clone()),
        (Some(_), None) => {
            let left = state.sessions().get(&clientid).and_then(|session| session.detached_at_ms);
            (SiteStatus::Disconnected, left.map(rfc3339_ms))
        }
    };
    SiteView {
        name: site.name,
        revision: site.edit_revision.unwrap_or(0),
        status,
        since,
        expires_at: site.accepted_ms.is_none().then(|| rfc3339_ms(site.expires_ms)),
        queued: client.map_or(0, |one| one.mqueue_len + one.spilled_cnt + one.inflight_cnt),
        ip_address: connected.and_then(|client| client.ip_address.clone()),
        clientid,
        ca_fingerprints: site.terms.fingerprints(),
        server: site.terms.server,
        tls: !site.terms.plaintext,
        to_site: site.terms.to_site,
        from_site: site.terms.from_site,
        prefix: site.terms.prefix,
        sync_retained: site.terms.sync_retained,
        on_demand: site.terms.on_demand,
        state_topic: site.terms.state_topic,
        max_age_s: site.terms.max_age_s,
        allow_trace: site.terms.allow_trace,
        edit_pending,
        ceiling: site.ceiling.map(site_filters),
        awaits_approval: awaiting.iter().map(|it| it.name().to_owned()).collect(),
        in_force: in_force.map(site_filters),
        warnings: awaiting.into_iter().map(approval_warning).collect(),
        rotation_pending,
        backlog: report.map(backlog),
        health: report.map(health),
    }
}

async fn revoke(
    shared: web::Data<Shared>,
    name: web::Path<String>,
    seen: Seen,
) -> ApiResult<HttpResponse> {
    let attempt = async || {
        let site = get(&shared, &name, seen)?;
        let (kind, record) = (spanmq_state::AccessKind::User, site.record_name());
        let read = Seen(site.revision());
        match super::access::revoke_seen(&*shared.node, read, ("site", kind, &record)).await {
            Err(refusal) if refusal.status == 412 => Err(collided()),
            result => result,
        }
    };
    retried(&*shared.node, attempt).await?;
    disconnect(&shared, &name, true).await;
    Ok(HttpResponse::NoContent().finish())
}

/// Disconnects a site, so that replacing or revoking its invitation takes effect before the
/// response is sent. A node that misses this request learns of the change from the replicated
/// state.
async fn disconnect(shared: &Shared, site: &str, purge: bool) {
    let client_id = login_name(site);
    if kick_one(shared, &client_id, purge).await.is_err() && purge {
        _ = end_unserved(shared, &client_id).await;
    }
}
