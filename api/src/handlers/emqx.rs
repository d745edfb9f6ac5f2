//! Endpoints for compatibility with scripts written for EMQX, built on the other handlers
//! (docs/moving.md).

mod topics;

use std::time::{Duration, Instant};

use actix_web::{HttpResponse, web};
use spanmq_api_model::{
    EndedSubscription, MonitorCurrent, NewSubscription, PageQuery, RetainedMessage,
    RetainedTopicQuery, Subscription, TopicRoute, TopicsQuery,
};
use spanmq_reason_code::ReasonCode;
use spanmq_state::{RetainedSearch, Smallest};
use spanmq_topic::check_filter;

use super::kick::kick_all;
use super::metrics::replicated;
use super::owner::{ask_owner, moving};
use super::retained;
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::paging::Paging;
use crate::question::numbers::Numbers;
use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};

const RATE_TIME: Duration = Duration::from_secs(1);
/// Maximum total size of the client IDs in one kick request to the other nodes.
const KICKED_BYTES_MAX: usize = 512 << 10;

pub(crate) fn endpoints(table: &mut Table) {
    let listing = op("clients", "Lists each pair of a topic filter and a node with subscribers.");
    table.get(
        "/topics",
        listing.query::<TopicsQuery>().query::<PageQuery>().page::<TopicRoute>().fails(&[400]),
        topics,
    );
    let listing = op("messages", "Lists retained messages by topic, without payload.")
        .query::<RetainedTopicQuery>();
    table.get(
        "/mqtt/retainer/messages",
        listing.query::<PageQuery>().page::<RetainedMessage>().fails(&[400]),
        messages,
    );
    let (path, showing) = (
        "/mqtt/retainer/message/{topic}",
        op("messages", "Shows the retained message of a topic. For administrators, and audited."),
    );
    table.get(path, showing.json::<RetainedMessage>(200).fails(&[404]), retained::retained_one);
    table.delete(
        path,
        op("messages", "Deletes the retained message of a topic.").empty(204).fails(&[404, 503]),
        retained::forget,
    );
    let kicking =
        op("clients", "Disconnects clients and ends their sessions. Unknown IDs are skipped.");
    table.post(
        "/clients/kickout/bulk",
        kicking.body_list::<String>().empty(204).fails(&[503]),
        kick,
    );
    let subscribing = op("clients", "Subscribes a client, unless the access rules deny it.")
        .body::<NewSubscription>();
    table.post(
        "/clients/{clientid}/subscribe",
        subscribing.json::<Subscription>(200).fails(&[404, 503]),
        subscribe,
    );
    let ending = op("clients", "Unsubscribes a client.").body::<EndedSubscription>();
    table.post(
        "/clients/{clientid}/unsubscribe",
        ending.empty(204).fails(&[404, 503]),
        unsubscribe,
    );
    let monitoring = op("monitoring", "Shows current cluster totals and rates. Takes one second.");
    table.get("/monitor_current", monitoring.json::<MonitorCurrent>(200), monitor);
}

fn failed(_: impl std::error::Error) -> ApiError {
    ApiError::internal("The list cannot be read")
}

async fn topics(
    shared: web::Data<Shared>,
    query: web::Query<TopicsQuery>,
    paging: web::Query<PageQuery>,
) -> ApiResult<HttpResponse> {
    let (paging, node) = (Paging::of(&paging)?, shared.node.clone());
    let after = paging.after::<2>()?.map(|[topic, node]| TopicRoute { topic, node });
    let list = move || {
        let (rows, count) =
            topics::first_rows(&*node, &query, after.as_ref(), paging.rows_needed());
        paging.with_total(rows.into_iter(), Some(count), |last| {
            vec![last.topic.clone(), last.node.clone()]
        })
    };
    Ok(HttpResponse::Ok().json(web::block(list).await.map_err(failed)?))
}

async fn messages(
    shared: web::Data<Shared>,
    query: web::Query<RetainedTopicQuery>,
    paging: web::Query<PageQuery>,
) -> ApiResult<HttpResponse> {
    let filter = query.into_inner().topic.unwrap_or_else(|| "#".to_owned());
    check_filter(&filter)
        .map_err(|error| ApiError::bad_request(format!("topic: {filter:?}: {error}")))?;
    let (paging, node) = (Paging::of(&paging)?, shared.node.clone());
    let after = paging.after::<1>()?.map(|[after]| after).unwrap_or_default();
    let list = move || {
        let search = RetainedSearch { filter: &filter, after: &after, link: None };
        let (mut first, mut count, mut next) = (Smallest::new(paging.rows_needed()), 0, Some(0));
        while let Some(shard) = next {
            node.read(&mut |state| {
                let (offered, following) = state.retained().select(shard, search, &mut first);
                (count, next) = (count + offered, following);
            });
        }
        let rows = first.into_sorted().into_iter();
        let page = paging.with_total(rows, Some(count), |(topic, _)| vec![topic.to_string()]);
        page.map(|(_, message)| retained::view(&message, false))
    };
    Ok(HttpResponse::Ok().json(web::block(list).await.map_err(failed)?))
}

async fn kick(
    shared: web::Data<Shared>,
    Body(ids): Body<serde_json::Value>,
) -> ApiResult<HttpResponse> {
    let ids: Vec<String> = serde_json::from_value(ids)
        .map_err(|_| ApiError::bad_request("The body: use a list of client IDs"))?;
    let longest = ids.iter().map(String::len).max().unwrap_or(0);
    for ids in ids.chunks((KICKED_BYTES_MAX / (longest + 64)).max(1)) {
        kick_all(&shared, ids).await?;
    }
    Ok(HttpResponse::NoContent().finish())
}

/// Sends `question` to all nodes, and returns the node that has the client together with its reason
/// code. A failure code becomes an API error.
async fn ask_for_code(
    shared: &Shared,
    client_id: &str,
    question: Question,
) -> ApiResult<(String, ReasonCode)> {
    let ask = async || {
        let (rows, unreachable) =
            gather::<Option<ReasonCode>>(&*shared.node, &question, None).await;
        (rows.into_iter().find_map(|(node, code)| Some((node, code?))), unreachable)
    };
    match ask_owner(shared, client_id, ask).await? {
        (node, code) if !code.is_failure() => Ok((node, code)),
        (_, ReasonCode::NOT_AUTHORIZED) => Err(ApiError::new(
            403,
            "FORBIDDEN",
            "The access rules deny this client that subscription",
        )),
        (_, ReasonCode::UNSPECIFIED_ERROR | ReasonCode::SERVER_UNAVAILABLE) => Err(moving()),
        (_, code) => Err(ApiError::bad_request(format!(
            "topic: the filter is invalid or exceeds a limit (reason code {code:#04x})"
        ))),
    }
}

async fn subscribe(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    Body(new): Body<NewSubscription>,
) -> ApiResult<HttpResponse> {
    if new.qos.max(new.rh) > 2
        || new.nl.max(new.rap) > 1
        || new.nl == 1 && new.topic.starts_with("$share/")
    {
        return Err(ApiError::bad_request(
            "Use 0 to 2 for qos and rh, 0 or 1 for nl and rap, and no nl in a shared subscription",
        ));
    }
    let (node, granted) =
        ask_for_code(&shared, &id, Question::Subscribe(id.to_string(), new.clone())).await?;
    let NewSubscription { topic, nl, rap, .. } = new;
    Ok(HttpResponse::Ok().json(Subscription {
        clientid: id.into_inner(),
        node,
        topic,
        qos: granted.into(),
        nl,
        rap,
        subid: None,
        suspended: false,
        restored: false,
    }))
}

async fn unsubscribe(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    Body(ended): Body<EndedSubscription>,
) -> ApiResult<HttpResponse> {
    ask_for_code(&shared, &id, Question::Unsubscribe(id.to_string(), ended.topic)).await?;
    Ok(HttpResponse::NoContent().finish())
}

async fn monitor(shared: web::Data<Shared>) -> HttpResponse {
    let read = || gather::<Numbers>(&*shared.node, &Question::Numbers, None);
    let (began, (before, _)) = (Instant::now(), read().await);
    tokio::time::sleep(RATE_TIME).await;
    let (seconds, (now, unreachable)) = (began.elapsed().as_secs_f64(), read().await);
    let total = |numbers: &Numbers, wanted: &dyn Fn(&str) -> bool| {
        numbers.iter().filter(|(name, _)| wanted(name)).map(|(_, n)| n).sum::<i64>()
    };
    let gauge = |name: &str| now.iter().filter_map(|(_, numbers)| numbers.get(name)).sum();
    let rate = |wanted: &dyn Fn(&str) -> bool| {
        let earlier = |node| {
            before
                .iter()
                .find(|(known, _)| known == node)
                .map(|(_, numbers)| total(numbers, wanted))
        };
        let growth = now
            .iter()
            .filter_map(|(node, numbers)| Some((total(numbers, wanted) - earlier(node)?).max(0)));
        (growth.sum::<i64>() as f64 / seconds).round() as i64
    };
    let replicated = replicated(&*shared.node);
    let [topics, retained_msg_count] =
        ["routes", "retained_messages"].map(|name| replicated.get(name).copied().unwrap_or(0));
    HttpResponse::Ok().json(MonitorCurrent {
        connections: gauge("sessions"),
        live_connections: gauge("clients"),
        subscriptions: gauge("subscriptions"),
        topics,
        retained_msg_count,
        received_msg_rate: rate(&|name| name == "publishes_received"),
        sent_msg_rate: rate(&|name| name == "messages_sent"),
        dropped_msg_rate: rate(&|name| {
            name.starts_with("messages_dropped_") || name == "publishes_unmatched"
        }),
        unreachable,
    })
}
