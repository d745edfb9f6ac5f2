//! Explains how a topic is routed: which local filters match, and whether it crosses each link and
//! to each site, in both directions.

use actix_web::{HttpResponse, web};
use serde_json::{Value, json};
use spanmq_api_model::{
    ExplainQuery, Explanation, Incoming, LinkExplanation, LinkSummary, LinkWarning, SiteExplanation,
};
use spanmq_link_protocol::config::{DEFAULT_CLASS, DEFAULT_PRIORITY, LinkConfig};
use spanmq_link_protocol::crossing::receives;
use spanmq_link_protocol::hub::SiteDemand;
use spanmq_link_protocol::status::{Dialect, NodeLinkState, PoolState, roll_up};
use spanmq_link_protocol::topics::{CLIENT_EVENTS, Direction, may_cross};
use spanmq_sites::{Site, login_name};
use spanmq_state::{Link, State, Wanted};
use spanmq_topic::{Subscription, TopicFilter, matches};

use super::read;
use crate::error::{ApiError, ApiResult};
use crate::question::links::{LinkStates, link_states};
use crate::route_table::RouteTable;
use crate::shared::Shared;

/// Maximum number of filters in each list of the response.
const SHOWN_MAX: usize = 100;

pub(super) async fn explain(
    shared: web::Data<Shared>,
    query: web::Query<ExplainQuery>,
) -> ApiResult<HttpResponse> {
    let topic = query.into_inner().topic;
    spanmq_topic::check_name(&topic)
        .map_err(|error| ApiError::bad_request(format!("topic: {topic:?}: {error}")))?;
    let links = read::all(&shared);
    let names: Vec<_> = links.iter().map(|link| link.name.to_string()).collect();
    let mut parsed = Vec::new();
    for (link, LinkStates { nodes, .. }) in
        links.iter().zip(link_states(&*shared.node, &names).await)
    {
        parsed.push((link.clone(), read::parsed(&shared, link)?, nodes));
    }
    let node = shared.node.clone();
    // This scans all filters, so run it on the blocking thread pool.
    let answer = web::block(move || {
        let table = RouteTable::of(&*node);
        let local = local(&table, &topic);
        let links = parsed.into_iter().map(|(link, config, nodes)| {
            let explanation = one(&table.state, &link, &config, &topic, is_down(&nodes));
            let (status, reason) = link.enable.then(|| failure_status(nodes)).flatten().unzip();
            let incoming = incoming(&config, &topic, !local.is_empty());
            LinkExplanation { status, reason: reason.flatten(), incoming, ..explanation }
        });
        let (links, sites) = (links.collect(), sites(&table.state, &topic, !local.is_empty()));
        Explanation { local, links, sites, topic }
    });
    let answer = answer.await.map_err(|_| ApiError::internal("The routes cannot be read"))?;
    Ok(HttpResponse::Ok().json(answer))
}

fn local(table: &RouteTable, topic: &str) -> Vec<String> {
    let all = table.iter().map(|(filter, _)| filter);
    sorted(all.filter(|filter| matches(topic, filter)).map(ToString::to_string))
}

fn sorted(filters: impl Iterator<Item = String>) -> Vec<String> {
    let mut filters: Vec<String> = filters.take(SHOWN_MAX).collect();
    filters.sort_unstable();
    filters
}

/// Whether the link's forwarding connections to the remote are down on every responding node.
fn is_down(nodes: &[NodeLinkState]) -> bool {
    nodes.iter().flat_map(|node| &node.report).all(|report| report.pool != PoolState::Connected)
}

/// Status and reason of a link that is not running.
fn failure_status(nodes: Vec<NodeLinkState>) -> Option<(String, Option<LinkWarning>)> {
    let link = json!(roll_up(nodes, Dialect::Guide));
    let LinkSummary { status, reason, .. } = LinkSummary::of(&link);
    let reason = reason.and_then(|reason| serde_json::from_value(reason.clone()).ok());
    (status != "running").then(|| (status.to_owned(), reason))
}

fn one(
    state: &State,
    link: &Link,
    config: &LinkConfig,
    topic: &str,
    is_down: bool,
) -> LinkExplanation {
    let peer = state.remotes().peer(&link.name);
    let there = config.prefixes.outward(topic, None);
    let learnt = peer.into_iter().flat_map(|peer| peer.wanted());
    let learnt = learnt.filter(|(filter, _)| there.as_ref().is_some_and(|it| matches(it, filter)));
    let (learnt, wanted): (Vec<_>, Vec<_>) = learnt.unzip();
    let is_narrow = !wanted.is_empty() && !wanted.contains(&Wanted::All);
    let rest = topic.strip_prefix(&config.prefixes.local).filter(|_| there.is_some());
    let covers = |filter: &&TopicFilter| rest.is_some_and(|rest| filter.matches(rest));
    let matching = match config.send() {
        Some(send) => sorted(send.iter().filter(covers).map(ToString::to_string)),
        None => sorted(learnt.into_iter().map(ToString::to_string)),
    };
    let wanted = config.topics.iter().filter(covers);
    let has_send = config.send().is_some();
    let is_event = config.sink.is_some() && CLIENT_EVENTS.contains(&topic);
    let [reserved, stays] =
        [Direction::In, Direction::Out].map(|way| !is_event && !may_cross(topic, way));
    let may_send = is_event || config.may_send(topic);
    let held = peer.is_some_and(|peer| peer.held_since_ms().is_some());
    let is_unwanted =
        there.as_deref().is_some_and(|there| is_unwanted_at_hub(state, config, there));
    let because = match () {
        () if reserved => "of the topics that begin with $ only $SYS/ can leave the cluster",
        () if stays => "topics under $SYS/brokers/ stay in their cluster",
        () if !link.enable => "the link is disabled here",
        () if there.is_none() => "it is not under the link's local_prefix",
        () if !may_send && !matching.is_empty() => {
            "the remote asked for it, but no filter of send matches"
        }
        () if !may_send || has_send && matching.is_empty() => "no filter of send matches",
        () if is_unwanted => "the hub has no subscriber, so it is sent only if it is retained",
        () if is_narrow => "the remote has no subscriber, so it is sent only if it is retained",
        () if has_send && link.paused => "it matches send; the link is paused, so it is kept",
        () if has_send && is_down => "it matches send; the link is down, so it is kept",
        () if has_send => "it matches send",
        () if peer.is_none() => "the remote has not told us any route yet",
        () if matching.is_empty() => "no filter that the remote asked for matches",
        () if link.paused => "the remote asked for it; the link is paused, so it is kept",
        () if is_down => "the remote asked for it; the link is down, so it is kept",
        () if held => "the remote asked for it and is silent now, so it is kept",
        () => "the remote asked for it",
    };
    let renamed = there.filter(|there| there != topic && may_send && !matching.is_empty());
    let renamed = renamed.map(|there| format!("; at the remote it is {there}"));
    LinkExplanation {
        name: link.name.to_string(),
        forwarded: link.enable && may_send && !matching.is_empty() && !is_unwanted && !is_narrow,
        class: class(config, topic),
        matching,
        wanted: wanted.map(|filter| filter.as_str().to_owned()).collect(),
        because: because.to_owned() + &renamed.unwrap_or_default(),
        incoming: None,
        status: None,
        reason: None,
    }
}

fn incoming(config: &LinkConfig, topic: &str, has_subscriber: bool) -> Option<Incoming> {
    let is_listed = receives(config, topic);
    let is_wanted = has_subscriber || config.subscribes_to_all();
    let because = match () {
        () if config.sink.is_some() => return None,
        () if !config.enable => "the link is disabled here",
        () if !may_cross(topic, Direction::In) => {
            "of the topics that begin with $ only $SYS/ can enter the cluster"
        }
        () if !is_listed && has_subscriber => {
            "it has a subscriber here, but the link's topics exclude it"
        }
        () if !is_listed => "the link's topics exclude it",
        () if has_subscriber => "it has a subscriber here, and matches the link's topics",
        () if is_wanted => "it matches the link's topics, and retained sync asks for all of them",
        () if config.syncs_retained() => {
            "no client here subscribes to it, so it comes only if it is retained"
        }
        () => "it matches the link's topics, but no client here subscribes to it",
    };
    Some(Incoming { received: config.enable && is_listed && is_wanted, because: because.into() })
}

fn sites(state: &State, topic: &str, has_subscriber: bool) -> Vec<SiteExplanation> {
    let all = Site::names(state).filter_map(|name| Site::find(state, name));
    let mut all = Vec::from_iter(all.filter_map(|it| site(state, it, topic, has_subscriber)));
    all.sort_by_key(|it| !(it.forwarded || it.incoming.received));
    all.truncate(SHOWN_MAX);
    all
}

fn site(state: &State, site: Site, topic: &str, has_subscriber: bool) -> Option<SiteExplanation> {
    let rest = topic.strip_prefix(&site.terms.prefix)?;
    let in_force = site.in_force();
    let [may_receive, may_send] = [&in_force.to_site, &in_force.from_site]
        .map(|filters| filters.iter().any(|filter| matches(rest, filter)));
    let (is_accepted, session) =
        (site.accepted_ms.is_some(), state.sessions().get(&login_name(&site.name)));
    let stored = session.into_iter().flat_map(|it| it.subscriptions().iter());
    let is_subscribed = stored
        .filter(|it| !it.is_suspended())
        .filter_map(|it| Subscription::parse(&it.filter).ok())
        .any(|it| matches(topic, it.filter()));
    let is_away = session.is_some_and(|it| it.detached_at_ms.is_some());
    let because = match () {
        () if !is_accepted => "the site has not accepted its invitation",
        () if !may_receive => "the site's to_site excludes it",
        () if !is_subscribed => "no client at the site subscribes to it",
        () if is_away => "the site asked for it and is disconnected, so it is queued",
        () => "the site asked for it",
    };
    let is_unwanted = site.terms.on_demand && !has_subscriber;
    let why_received = match () {
        () if !is_accepted => "the site has not accepted its invitation",
        () if !may_send && has_subscriber => {
            "it has a subscriber here, but the site's from_site excludes it"
        }
        () if !may_send => "the site's from_site excludes it",
        () if is_unwanted => "the site sends on demand, and no client here subscribes to it",
        () => "it matches the site's from_site",
    };
    let received = is_accepted && may_send && !is_unwanted;
    Some(SiteExplanation {
        forwarded: is_accepted && may_receive && is_subscribed,
        because: because.into(),
        incoming: Incoming { received, because: why_received.into() },
        name: site.name,
    })
}

fn is_unwanted_at_hub(state: &State, config: &LinkConfig, there: &str) -> bool {
    let stored =
        state.cluster().setting(&SiteDemand::key(config)).filter(|_| config.sends_on_demand());
    stored.and_then(|it| SiteDemand::parse(&it.value)).is_some_and(|it| !it.wants(there, false))
}

fn class(config: &LinkConfig, topic: &str) -> Option<Value> {
    let default = || json!({ "name": DEFAULT_CLASS, "priority": DEFAULT_PRIORITY });
    let class = config.class_of(topic).map_or_else(default, |class| class.to_json());
    (!config.buffer.classes.is_empty()).then_some(class)
}
