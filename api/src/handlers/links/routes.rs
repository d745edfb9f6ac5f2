//! The routes of a link: those learnt from the remote, and those announced to it.

use std::sync::Arc;

use actix_web::{HttpResponse, web};
use spanmq_api_model::{
    LearntRouteView, LinkRoutes, LinkRoutesMeta, LinkRoutesQuery, RemoteActor, SentRouteView,
};
use spanmq_link_protocol::config::LinkConfig;
use spanmq_state::{RemoteCluster, RouteEntry, State};

use super::read;
use crate::error::{ApiError, ApiResult};
use crate::handlers::clients::node_names;
use crate::paging::limit_of;
use crate::ports::Node;
use crate::route_table::{RouteTable, Selection};
use crate::shared::Shared;
use crate::time::rfc3339_ms;

/// Lists the routes of a link. A remote may have millions, so they are scanned on the blocking
/// thread pool, using a cheap copy of the state.
pub(super) async fn routes(
    shared: web::Data<Shared>,
    name: web::Path<String>,
    query: web::Query<LinkRoutesQuery>,
) -> ApiResult<HttpResponse> {
    let (page, limit) = (query.page.unwrap_or(1), limit_of(query.limit)?);
    let skip = page.checked_sub(1).and_then(|before| before.checked_mul(limit));
    let skip = skip.ok_or_else(|| ApiError::bad_request("page: the first page is 1"))?;
    let link = read::get(&shared, &name).ok_or_else(|| ApiError::not_found(read::NOT_FOUND))?;
    let config = read::parsed(&shared, &link)?;
    let node = shared.node.clone();
    let (part, window) = (query.filter.clone(), Window { skip, limit });
    let answer = web::block(move || {
        let peer = node.get(|state| state.remotes().peer(&link.name).cloned());
        let part = part.as_deref().unwrap_or_default();
        let (sent, sent_more) = sent(&*node, &config, part, window);
        let (learnt, learnt_more) =
            peer.as_deref().map(|peer| learnt(peer, part, window)).unwrap_or_default();
        let count = peer.as_ref().map_or(0, |peer| peer.routes());
        LinkRoutes {
            learnt,
            sent,
            actors: peer.as_ref().map(actors).unwrap_or_default(),
            held_since: peer.as_ref().and_then(|peer| peer.held_since_ms()).map(rfc3339_ms),
            meta: LinkRoutesMeta {
                page,
                limit,
                learnt_count: count,
                hasnext: learnt_more || sent_more,
            },
        }
    });
    let answer = answer.await.map_err(|_| ApiError::internal("The routes cannot be read"))?;
    Ok(HttpResponse::Ok().json(answer))
}

#[derive(Clone, Copy)]
struct Window {
    skip: usize,
    limit: usize,
}

impl Window {
    fn cut<T>(self, rows: impl Iterator<Item = T>) -> (Vec<T>, bool) {
        let mut rows: Vec<T> = rows.skip(self.skip).take(self.limit + 1).collect();
        let more = rows.len() > self.limit;
        rows.truncate(self.limit);
        (rows, more)
    }
}

fn actors(peer: &Arc<RemoteCluster>) -> Vec<RemoteActor> {
    let actor = |(name, actor): (&Arc<str>, &spanmq_state::Actor)| RemoteActor {
        actor: name.to_string(),
        incarnation: actor.incarnation,
        last_seen: rfc3339_ms(actor.last_seen_ms),
        routes: actor.routes,
        stale_routes: actor.stale_routes,
    };
    peer.actors().map(actor).collect()
}

fn learnt(peer: &RemoteCluster, part: &str, window: Window) -> (Vec<LearntRouteView>, bool) {
    let rows = peer.page(part, window.skip, window.limit + 1).into_iter();
    Window { skip: 0, ..window }.cut(rows.map(|route| LearntRouteView {
        topic: route.filter.to_string(),
        id: route.id.to_string(),
        actors: route.actors.iter().map(ToString::to_string).collect(),
        stale: route.stale,
    }))
}

/// The routes that this cluster announces to the remote, computed from the current route table and
/// the link's topics.
fn sent(
    node: &(dyn Node + 'static),
    link: &LinkConfig,
    part: &str,
    window: Window,
) -> (Vec<SentRouteView>, bool) {
    let requested = |filter: &str| {
        let mut common = link.prefixes.requested_filters(&link.topics, filter);
        common.retain(|common| common.contains(part));
        common
    };
    let wanted = |_: &State, filter: &str, entry: &RouteEntry| {
        (!entry.nodes().is_empty() || entry.whole_groups().next().is_some())
            && !requested(filter).is_empty()
    };
    // Each wanted route gives at least one row.
    let limit = window.skip.saturating_add(window.limit + 1);
    let selection = Selection { from: "", limit, wanted: &wanted };
    let table = RouteTable::for_page(node, &selection);
    let state = &table.state;
    let rows = table.select(&selection).into_iter().flat_map(|(filter, entry)| {
        let mut sources = Vec::new();
        if !entry.nodes().is_empty() {
            let nodes = node_names(state, entry.nodes().iter().copied());
            sources.push((filter.to_string(), nodes));
        }
        for group in entry.whole_groups() {
            let nodes = node_names(state, group.members.iter().map(|(home, _)| *home));
            sources.push((format!("$share/{}/{filter}", group.group), nodes));
        }
        requested(filter).into_iter().flat_map(move |topic| {
            let view = |(subscription, nodes): &(String, Vec<String>)| SentRouteView {
                topic: topic.to_string(),
                subscription: subscription.clone(),
                nodes: nodes.clone(),
            };
            sources.iter().map(view).collect::<Vec<_>>()
        })
    });
    window.cut(rows)
}
