//! `/clients`, `/subscriptions` and `/routes`: listings for the whole cluster, and kicking clients.

use std::collections::HashSet;

use actix_web::{HttpRequest, HttpResponse, web};
use spanmq_api_model::{
    Client, ClientsQuery, GroupMembers, KickQuery, Page, PageMeta, PageQuery, Route, RouteGroup,
    RoutesQuery, Subscription, SubscriptionsQuery,
};
use spanmq_state::{MemberCount, NodeId, RouteEntry, State};

use super::kick::kick_one;
use super::owner::{ask_owner, node_name};
use crate::error::{ApiError, ApiResult};
use crate::paging::{self, Paging};
use crate::ports::Node;
use crate::question::clients::{ClientFilter, MoreConditions, SubscriptionFilter};
use crate::question::numbers::Numbers;
use crate::question::{Question, gather};
use crate::route_table::{RouteTable, Selection};
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::parse_unix_ms;

pub(crate) fn endpoints(table: &mut Table) {
    table.get(
        "/clients",
        op("clients", "Lists clients and offline sessions of all nodes, sorted by client ID.")
            .query::<ClientsQuery>()
            .query::<PageQuery>()
            .page::<Client>()
            .fails(&[400]),
        clients,
    );
    table.get(
        "/clients/{clientid}",
        op("clients", "Shows a client.").json::<Client>(200).fails(&[404, 503]),
        client,
    );
    table.delete(
        "/clients/{clientid}",
        op("clients", "Disconnects a client (0x98) and ends its session.")
            .query::<KickQuery>()
            .empty(204)
            .fails(&[400, 404, 503]),
        kick,
    );
    table.get(
        "/clients/{clientid}/subscriptions",
        op("clients", "Lists the subscriptions of a client.")
            .list::<Subscription>(200)
            .fails(&[404, 503]),
        subscriptions_of,
    );
    table.get(
        "/subscriptions",
        op("clients", "Lists subscriptions of all nodes, sorted by client ID and filter.")
            .query::<SubscriptionsQuery>()
            .query::<PageQuery>()
            .page::<Subscription>()
            .fails(&[400]),
        subscriptions,
    );
    table.get(
        "/routes",
        op("clients", "Lists topic filters with the nodes that have subscribers.")
            .query::<RoutesQuery>()
            .query::<PageQuery>()
            .page::<Route>()
            .fails(&[400]),
        routes,
    );
}

/// Parses the query. Repeated `clientid` and `username` parameters are returned as separate lists.
fn clients_query(request: &HttpRequest) -> ApiResult<(ClientsQuery, [Vec<String>; 2])> {
    let mut pairs: Vec<_> =
        form_urlencoded::parse(request.query_string().as_bytes()).into_owned().collect();
    let lists = ["clientid", "username"].map(|name| {
        let is_repeated = pairs.iter().filter(|(key, _)| key == name).count() > 1;
        pairs
            .extract_if(.., |(key, _)| is_repeated && key == name)
            .map(|(_, value)| value)
            .collect()
    });
    let rest = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    let query = web::Query::<ClientsQuery>::from_query(&rest)
        .map_err(|error| ApiError::bad_request(format!("Query: {error}")))?;
    Ok((query.into_inner(), lists))
}

fn client_filter(
    query: &ClientsQuery,
    [client_ids, usernames]: [Vec<String>; 2],
) -> ApiResult<ClientFilter> {
    let connected = match query.conn_state.as_deref() {
        None => None,
        Some("connected") => Some(true),
        Some("disconnected") => Some(false),
        Some(_) => return Err(ApiError::bad_request("conn_state: use connected or disconnected")),
    };
    let time = |text: &Option<String>| {
        let bad = || {
            ApiError::bad_request(
                "gte_connected_at, lte_connected_at: use RFC 3339, or milliseconds since 1970",
            )
        };
        text.as_deref().map(|text| parse_unix_ms(text).ok_or_else(bad)).transpose()
    };
    let address = query.ip_address.as_deref().map(str::parse).transpose();
    let more = MoreConditions {
        client_ids,
        usernames,
        address: address
            .map_err(|_| ApiError::bad_request("ip_address: use an IP address without a port"))?,
        version: query.proto_ver,
        clean_start: query.clean_start,
        connected_from_ms: time(&query.gte_connected_at)?,
        connected_until_ms: time(&query.lte_connected_at)?,
    };
    Ok(ClientFilter {
        client_id: query.clientid.clone(),
        like_client_id: query.like_clientid.clone(),
        username: query.username.clone(),
        like_username: query.like_username.clone(),
        connected,
        links: query.links,
        sort: query.sort,
        more: Some(more).filter(|more| *more != MoreConditions::default()),
        ..ClientFilter::default()
    })
}

/// Fills in the total number of rows for an unfiltered list that is requested by page number. The
/// total is the sum of the metric `gauge` over all nodes.
async fn count<T>(shared: &Shared, page: &mut Page<T>, gauge: &str) {
    if page.meta.page.is_some() && page.meta.count.is_none() {
        let (rows, _) = gather::<Numbers>(&*shared.node, &Question::Numbers, None).await;
        page.meta.count =
            rows.iter().filter_map(|(_, numbers)| numbers.get(gauge)).sum::<i64>().try_into().ok();
    }
}

async fn clients(
    shared: web::Data<Shared>,
    request: HttpRequest,
    paging: web::Query<PageQuery>,
) -> ApiResult<HttpResponse> {
    let (query, lists) = clients_query(&request)?;
    let (filter, node) = (client_filter(&query, lists)?, query.node.as_deref());
    let fetch = async |cursor: Option<String>, limit: usize| {
        let filter = ClientFilter { limit: limit + 1, ..filter.clone() };
        if query.congested_first == Some(true) && query.sort.is_none() {
            return congested_first(&shared, filter, node, cursor.as_deref()).await;
        }
        let after = paging::decode::<1>(cursor.as_deref())?.map(|[after]| after);
        let (mut data, unreachable) = sorted(&shared, ClientFilter { after, ..filter }, node).await;
        if let Some(sort) = query.sort {
            data.sort_by_key(|client| std::cmp::Reverse(sort.score(client)));
            data.truncate(limit);
        }
        Ok(page(data, limit, unreachable, |last| paging::encode(&[&last.clientid])))
    };
    let mut page = Paging::of(&paging)?.walk(fetch).await?;
    if query.sort.is_some() {
        // A full ranking says nothing about the number of clients behind it.
        page.meta.count = page.meta.count.filter(|count| *count < page.meta.limit);
    }
    if (ClientFilter { sort: None, ..filter }) == ClientFilter::default() && node.is_none() {
        count(&shared, &mut page, "sessions").await;
    }
    Ok(HttpResponse::Ok().json(page))
}

/// Lists congested clients first, then the others. The cursor records in which of the two lists the
/// previous page ended.
async fn congested_first(
    shared: &Shared,
    filter: ClientFilter,
    node: Option<&str>,
    cursor: Option<&str>,
) -> ApiResult<Page<Client>> {
    let cursor = paging::decode::<2>(cursor)?;
    let in_first = cursor.as_ref().is_none_or(|[_, congestion]| !congestion.is_empty());
    let after = cursor.map(|[after, _]| after);
    let part = |congested| {
        let after = after.clone().filter(|_| congested == in_first);
        sorted(shared, ClientFilter { congested: Some(congested), after, ..filter.clone() }, node)
    };
    let first = async { if in_first { part(true).await.0 } else { Vec::new() } };
    let (mut data, (mut rest, unreachable)) = tokio::join!(first, part(false));
    // A client that has recovered between the two questions is in both lists.
    let listed: HashSet<&str> = data.iter().map(|client| client.clientid.as_str()).collect();
    rest.retain(|client| !listed.contains(client.clientid.as_str()));
    data.extend(rest);
    let cursor = |last: &Client| {
        paging::encode(&[&last.clientid, last.congestion.as_deref().unwrap_or_default()])
    };
    Ok(page(data, filter.limit - 1, unreachable, cursor))
}

/// The matching clients sorted by ID, and the nodes that did not respond.
async fn sorted(
    shared: &Shared,
    filter: ClientFilter,
    node: Option<&str>,
) -> (Vec<Client>, Vec<String>) {
    let (rows, unreachable) =
        gather::<Vec<Client>>(&*shared.node, &Question::Clients(filter), node).await;
    let mut data: Vec<Client> = rows.into_iter().flat_map(|(_, rows)| rows).collect();
    data.sort_by(|a, b| (&a.clientid, &a.node).cmp(&(&b.clientid, &b.node)));
    (data, unreachable)
}

/// Builds a page of at most `limit` rows. Extra rows in `data` mean that there is a next page.
pub(crate) fn page<T>(
    mut data: Vec<T>,
    limit: usize,
    unreachable: Vec<String>,
    cursor: impl Fn(&T) -> String,
) -> Page<T> {
    let hasnext = data.len() > limit;
    data.truncate(limit);
    let cursor = data.last().filter(|_| hasnext).map(cursor);
    Page { data, meta: PageMeta { limit, hasnext, cursor, unreachable, ..PageMeta::default() } }
}

async fn find(shared: &Shared, client_id: &str) -> ApiResult<Client> {
    let question = Question::Clients(ClientFilter {
        client_id: Some(client_id.to_owned()),
        limit: 1,
        ..ClientFilter::default()
    });
    ask_owner(shared, client_id, async || {
        let (rows, unreachable) = gather::<Vec<Client>>(&*shared.node, &question, None).await;
        // During a takeover two nodes may report the client; the higher epoch wins.
        (rows.into_iter().flat_map(|(_, rows)| rows).max_by_key(|client| client.epoch), unreachable)
    })
    .await
}

async fn client(
    shared: web::Data<Shared>,
    client_id: web::Path<String>,
) -> ApiResult<HttpResponse> {
    Ok(HttpResponse::Ok().json(find(&shared, &client_id).await?))
}

async fn kick(
    shared: web::Data<Shared>,
    client_id: web::Path<String>,
    query: web::Query<KickQuery>,
) -> ApiResult<HttpResponse> {
    kick_one(&shared, &client_id, query.purge.unwrap_or(true)).await?;
    Ok(HttpResponse::NoContent().finish())
}

async fn subscriptions_of(
    shared: web::Data<Shared>,
    client_id: web::Path<String>,
) -> ApiResult<HttpResponse> {
    let client = find(&shared, &client_id).await?;
    let question = Question::Subscriptions(SubscriptionFilter {
        client_id: Some(client.clientid),
        limit: usize::MAX,
        ..SubscriptionFilter::default()
    });
    let node = Some(client.node.as_str());
    let (rows, unreachable) = gather::<Vec<Subscription>>(&*shared.node, &question, node).await;
    let rows: Vec<_> = rows.into_iter().flat_map(|(_, rows)| rows).collect();
    // A node that the session has left since the first question answers with an empty list.
    if !unreachable.is_empty()
        || rows.is_empty() && find(&shared, &client_id).await?.node != client.node
    {
        return Err(ApiError::unavailable(format!(
            "The client has left node {}, or that node does not answer; try again",
            client.node
        )));
    }
    Ok(HttpResponse::Ok().json(rows))
}

async fn subscriptions(
    shared: web::Data<Shared>,
    query: web::Query<SubscriptionsQuery>,
    paging: web::Query<PageQuery>,
) -> ApiResult<HttpResponse> {
    let SubscriptionsQuery { clientid, topic, match_topic, qos, share_group, links, node } =
        query.into_inner();
    // Add a missing `$share/…` or `$queue/` prefix to the filter, because EMQX's API accepts the
    // filter without it when the group is given.
    let topic = match (topic, share_group.as_deref()) {
        (Some(topic), Some("$queue")) if !topic.starts_with("$queue/") => {
            Some(format!("$queue/{topic}"))
        }
        (Some(topic), Some(group)) if !topic.starts_with('$') => {
            Some(format!("$share/{group}/{topic}"))
        }
        (topic, _) => topic,
    };
    let filter = SubscriptionFilter {
        client_id: clientid,
        filter: topic,
        matches: match_topic,
        links,
        qos,
        group: share_group,
        ..SubscriptionFilter::default()
    };
    let fetch = async |cursor: Option<String>, limit: usize| {
        let after = paging::decode::<2>(cursor.as_deref())?.map(|[id, filter]| (id, filter));
        let question = Question::Subscriptions(SubscriptionFilter {
            after,
            limit: limit + 1,
            ..filter.clone()
        });
        let (rows, unreachable) =
            gather::<Vec<Subscription>>(&*shared.node, &question, node.as_deref()).await;
        let mut data: Vec<Subscription> = rows.into_iter().flat_map(|(_, rows)| rows).collect();
        data.sort_by(|a, b| (&a.clientid, &a.topic).cmp(&(&b.clientid, &b.topic)));
        Ok(page(data, limit, unreachable, |last| paging::encode(&[&last.clientid, &last.topic])))
    };
    let mut page = Paging::of(&paging)?.walk(fetch).await?;
    if filter == SubscriptionFilter::default() && node.is_none() {
        count(&shared, &mut page, "subscriptions").await;
    }
    Ok(HttpResponse::Ok().json(page))
}

/// Lists the routes from this node's copy of the route table.
async fn routes(
    shared: web::Data<Shared>,
    query: web::Query<RoutesQuery>,
    paging: web::Query<PageQuery>,
) -> ApiResult<HttpResponse> {
    let (paging, node) = (Paging::of(&paging)?, shared.node.clone());
    let after = paging.after::<1>()?.map(|[after]| after).unwrap_or_default();
    // This scans all filters, so run it on the blocking thread pool.
    let page = web::block(move || page_of_routes(&*node, &query, &after, &paging)).await;
    Ok(HttpResponse::Ok().json(page.map_err(|_| ApiError::internal("The routes cannot be read"))?))
}

/// The requested page of the matching routes whose filter sorts after `after`, in filter order.
fn page_of_routes(
    node: &(dyn Node + 'static),
    query: &RoutesQuery,
    after: &str,
    paging: &Paging,
) -> Page<Route> {
    let leads_to = |state: &State, entry: &RouteEntry, name: &str| {
        let members =
            entry.groups().iter().flat_map(|group| group.members.iter().map(|(id, _)| id));
        entry.nodes().iter().chain(members).any(|id| node_name(state, *id) == name)
    };
    let wanted = |state: &State, filter: &str, entry: &RouteEntry| {
        filter > after
            && query.like_topic.as_ref().is_none_or(|part| filter.contains(part.as_str()))
            && query.node.as_ref().is_none_or(|node| leads_to(state, entry, node))
    };
    let selection = Selection { from: after, limit: paging.rows_needed(), wanted: &wanted };
    let table = match query.topic.as_deref() {
        Some(topic) => RouteTable::for_filters(node, &[topic]),
        None => RouteTable::for_page(node, &selection),
    };
    let found = match query.topic.as_deref() {
        Some(topic) => {
            let entry = table.get(topic).filter(|entry| wanted(&table.state, topic, entry));
            Vec::from_iter(entry.map(|entry| (topic, entry)))
        }
        None => table.select(&selection),
    };
    let mut page = paging.counted(found.into_iter(), |(filter, _)| vec![(*filter).to_owned()]);
    // The rows behind the page were not counted.
    page.meta.count = page.meta.count.filter(|_| !page.meta.hasnext);
    page.map(|(filter, entry)| route(&table.state, filter, &entry))
}

/// Converts a route entry to its REST form, with sorted node names.
fn route(state: &State, filter: &str, entry: &RouteEntry) -> Route {
    let group = |group: &std::sync::Arc<spanmq_state::SharedGroup>| {
        let mut by_node = std::collections::BTreeMap::<_, u32>::new();
        for (home, members) in &group.members {
            *by_node.entry(node_name(state, *home)).or_default() += MemberCount::from(*members).all;
        }
        let nodes =
            by_node.into_iter().map(|(node, members)| GroupMembers { node, members }).collect();
        RouteGroup { group: group.group.to_string(), nodes }
    };
    let nodes = node_names(state, entry.nodes().iter().copied());
    Route { topic: filter.to_owned(), nodes, groups: entry.whole_groups().map(group).collect() }
}

/// The names of the members that serve these homes, sorted and each once.
pub(crate) fn node_names(state: &State, homes: impl Iterator<Item = NodeId>) -> Vec<String> {
    let names: std::collections::BTreeSet<_> = homes.map(|home| node_name(state, home)).collect();
    names.into_iter().collect()
}
