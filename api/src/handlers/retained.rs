//! `/retainer/messages`: lists, shows and deletes retained messages.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use spanmq_api_model::{
    MessageProperties, Page, RemovedMessages, RetainedMessage, RetainedOfLinkQuery, RetainedQuery,
    UserProperty,
};
use spanmq_clock::Instant;
use spanmq_session::{Origin, Properties};
use spanmq_state::command::{RetainedCommand, RetainedReply};
use spanmq_state::{Command, Reply, RetainedSearch, Smallest};
use spanmq_topic::check_filter;

use super::clients;
use crate::error::{ApiError, ApiResult};
use crate::paging::{self, limit_of};
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::rfc3339_ms;

/// Batch size for deleting retained messages.
const DELETE_BATCH: usize = 1_000;
/// Minimum number of candidates that a search by link takes from one pass over a shard.
const LINK_CANDIDATES_MIN: usize = 1_000;

pub(crate) fn endpoints(table: &mut Table) {
    table.get(
        "/retainer/messages",
        op("messages", "Lists retained messages, without payload.")
            .query::<RetainedQuery>()
            .page::<RetainedMessage>()
            .fails(&[400]),
        retained,
    );
    table.get(
        "/retainer/message/{topic}",
        op("messages", "Shows the retained message of a topic. For administrators, and audited.")
            .json::<RetainedMessage>(200)
            .fails(&[404]),
        retained_one,
    );
    table.delete(
        "/retainer/message/{topic}",
        op("messages", "Deletes the retained message of a topic.").empty(204).fails(&[404, 503]),
        forget,
    );
    table.delete(
        "/retainer/messages",
        op("messages", "Deletes the retained messages that were received over a link.")
            .query::<RetainedOfLinkQuery>()
            .json::<RemovedMessages>(200)
            .fails(&[400, 503]),
        forget_of_link,
    );
}

async fn retained(
    shared: web::Data<Shared>,
    query: web::Query<RetainedQuery>,
) -> ApiResult<HttpResponse> {
    let limit = limit_of(query.limit)?;
    let filter = query.topic.as_deref().unwrap_or("#");
    check_filter(filter)
        .map_err(|error| ApiError::bad_request(format!("topic: {filter:?}: {error}")))?;
    let page = read(&shared, filter, query.link.as_deref(), query.cursor.as_deref(), limit).await?;
    Ok(HttpResponse::Ok().json(page))
}

/// Runs `read` on a thread that may block, because payloads may be on disk.
pub(super) async fn read_payloads<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> ApiResult<T> {
    web::block(read).await.map_err(|_| ApiError::internal("Retained messages cannot be read"))
}

/// Decodes a cursor into a shard, and the last topic that was listed of it.
fn position(cursor: Option<&str>) -> ApiResult<(usize, String)> {
    let [shard, after] = paging::decode::<2>(cursor)?.unwrap_or_default();
    Ok((shard.parse().unwrap_or(0), after))
}

/// A page of the messages that match `filter`; with `link`, only of those received over it.
/// Pages follow the order of shard and topic, so only the shards on this page are read.
async fn read(
    shared: &Shared,
    filter: &str,
    link: Option<&str>,
    cursor: Option<&str>,
    limit: usize,
) -> ApiResult<Page<RetainedMessage>> {
    let (first, mut after) = position(cursor)?;
    let (node, filter, link) = (shared.node.clone(), filter.to_owned(), link.map(str::to_owned));
    let list = move || {
        let (mut found, mut next) = (Vec::new(), Some(first));
        while let Some(shard) = next.filter(|_| found.len() <= limit) {
            let room = limit + 1 - found.len();
            let batch = if link.is_some() { room.max(LINK_CANDIDATES_MIN) } else { room };
            let search = RetainedSearch { filter: &filter, after: &after, link: link.as_deref() };
            let (rows, (offered, following)) = node.get(|state| {
                let mut rows = Smallest::new(batch);
                let outcome = state.retained().select(shard, search, &mut rows);
                (rows, outcome)
            });
            let rows = rows.into_sorted();
            let views = rows.iter().filter_map(|(_, message)| view(message, false));
            let wanted = views.filter(|message| link.is_none() || message.link == link);
            found.extend(wanted.take(room).map(|message| (shard, message)));
            (next, after) = match rows.last().filter(|_| offered > rows.len()) {
                Some((last, _)) => (Some(shard), last.to_string()),
                None => (following, String::new()),
            };
        }
        let page = clients::page(found, limit, Vec::new(), |(shard, last)| {
            paging::encode(&[&shard.to_string(), &last.topic])
        });
        let mut page = page.map(|(_, message)| message);
        page.data.sort_unstable_by(|a, b| a.topic.cmp(&b.topic));
        page
    };
    read_payloads(list).await
}

/// Converts a stored retained message to its REST form. Blocks if the payload is on disk.
pub(super) fn view(
    retained: &spanmq_state::RetainedMessage,
    with_payload: bool,
) -> Option<RetainedMessage> {
    let (bytes, now) = (&retained.message.read(), Instant::now());
    let message = spanmq_session::codec::decode_message(bytes, now, Duration::ZERO).ok()?;
    Some(RetainedMessage {
        topic: message.topic.as_str().to_owned(),
        msgid: message.id.to_string(),
        qos: message.qos.as_u8(),
        publish_at: rfc3339_ms(message.timestamp_ms),
        from_clientid: message.from.to_string(),
        from_username: message.publisher.username.map(|name| name.to_string()),
        link: match message.origin {
            Origin::Link(link) => Some(link.to_string()),
            Origin::Local => None,
        },
        expiry_at: retained.ends_ms(spanmq_clock::shift_ms).map(rfc3339_ms),
        payload_bytes: message.payload.len(),
        payload: with_payload.then(|| STANDARD.encode(&message.payload)),
        properties: with_payload.then(|| properties(&message.properties)),
    })
}

fn properties(of: &Properties) -> MessageProperties {
    let pair = |(name, value): &(Box<str>, Box<str>)| UserProperty {
        name: name.to_string(),
        value: value.to_string(),
    };
    MessageProperties {
        payload_format_indicator: of.payload_is_utf8.map(u8::from),
        content_type: of.content_type.as_deref().map(str::to_owned),
        response_topic: of.response_topic.as_deref().map(str::to_owned),
        correlation_data: of.correlation_data.as_ref().map(|data| STANDARD.encode(data)),
        user_properties: of.user.iter().map(pair).collect(),
    }
}

pub(super) async fn retained_one(
    shared: web::Data<Shared>,
    topic: web::Path<String>,
) -> ApiResult<HttpResponse> {
    let found = shared.node.get(|state| state.retained().get(&topic).cloned());
    let found = read_payloads(move || view(&found?, true)).await?;
    Ok(HttpResponse::Ok().json(found.ok_or_else(|| no_message(&topic))?))
}

fn no_message(topic: &str) -> ApiError {
    ApiError::not_found(format!("No retained message: {topic}"))
}

pub(super) async fn forget(
    shared: web::Data<Shared>,
    topic: web::Path<String>,
) -> ApiResult<HttpResponse> {
    let command = RetainedCommand::Clear { topic: topic.as_str().into() };
    let applied = shared.node.propose(vec![Command::Retained(command)]).await?;
    match applied.replies.into_iter().next() {
        Some(Reply::Retained(RetainedReply::Done { replaced: 1.., .. })) => {
            Ok(HttpResponse::NoContent().finish())
        }
        _ => Err(no_message(&topic)),
    }
}

async fn forget_of_link(
    shared: web::Data<Shared>,
    query: web::Query<RetainedOfLinkQuery>,
) -> ApiResult<HttpResponse> {
    let (mut removed, mut next) = (0, Some(String::new()));
    while let Some(cursor) = next {
        let Page { data: found, meta } =
            read(&shared, "#", Some(&query.link), Some(&cursor), DELETE_BATCH).await?;
        next = meta.cursor;
        let clear = |message: &RetainedMessage| {
            Command::Retained(RetainedCommand::Clear { topic: message.topic.as_str().into() })
        };
        let commands = found.iter().map(clear).collect();
        for commands in spanmq_state::portions(commands) {
            shared.node.propose(commands).await?;
        }
        removed += found.len() as u64;
    }
    Ok(HttpResponse::Ok().json(RemovedMessages { removed }))
}
