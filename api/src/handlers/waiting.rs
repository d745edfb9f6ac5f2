//! Pages and summaries of the messages that wait in a session's queue or in a link's buffer. Looking
//! changes nothing. `payloads` reserves payloads for administrators, and audits such requests.

mod emqx;
mod rows;

use std::collections::BTreeMap;

use actix_web::{HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;
use spanmq_api_model::{
    BufferQuery, Page, PageMeta, PayloadFormat, SessionMessages, SessionMessagesQuery,
    WaitingMessage, WaitingQuery, WaitingTopics, WaitingTopicsQuery,
};
use spanmq_link_protocol::topics::LOGIN_PREFIX;
use spanmq_session::QueuePart;
use spanmq_sites::Site;

use super::owner::ask_owner;
use crate::error::{ApiError, ApiResult};
use crate::paging::limit_of;
use crate::question::waiting::source::{Excerpt, Source};
use crate::question::waiting::tally::Tally;
use crate::question::waiting::{Ask, PAGE_PAYLOAD_BYTES, PageLimits};
use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};

const TOPICS_DEFAULT: usize = 20;
/// How much is shown of a payload.
const PAYLOAD_BYTES_MAX: usize = 4_096;

pub(crate) fn endpoints(table: &mut Table) {
    let page = |tag, summary| op(tag, summary).query::<WaitingQuery>().page::<WaitingMessage>();
    let topics =
        |tag, summary| op(tag, summary).query::<WaitingTopicsQuery>().json::<WaitingTopics>(200);
    let of_emqx = |summary| {
        let op = op("clients", summary).query::<SessionMessagesQuery>();
        op.json::<SessionMessages>(200).fails(&[400, 404, 503])
    };
    table.get(
        "/clients/{clientid}/queue",
        page(
            "clients",
            "Lists the messages that wait for a client or are in flight, oldest first.",
        )
        .fails(&[400, 404, 503]),
        queue,
    );
    table.get(
        "/clients/{clientid}/queue/topics",
        topics("clients", "Counts the messages that wait for a client, by topic.")
            .fails(&[400, 404, 503]),
        queue_topics,
    );
    table.get(
        "/clients/{clientid}/mqueue_messages",
        of_emqx("Lists the queued messages of a client, in EMQX's format."),
        mqueue_messages,
    );
    table.get(
        "/clients/{clientid}/inflight_messages",
        of_emqx("Lists the unacknowledged messages of a client, in EMQX's format."),
        inflight_messages,
    );
    table.get(
        "/cluster/links/link/{name}/buffer",
        page("cluster links", "Lists the messages in a link's buffer on all nodes, oldest first.")
            .query::<BufferQuery>()
            .fails(&[400, 404]),
        buffer,
    );
    table.get(
        "/cluster/links/link/{name}/buffer/topics",
        topics("cluster links", "Counts the messages in a link's buffer on all nodes, by topic.")
            .query::<BufferQuery>()
            .fails(&[400, 404]),
        buffer_topics,
    );
}

/// The answer of the node that has a client's session, with that node's name.
async fn ask_session<T: DeserializeOwned>(
    shared: &Shared,
    client_id: &str,
    ask: Ask,
    epoch: fn(&T) -> u64,
) -> ApiResult<(String, T)> {
    let question = Question::Waiting(ask);
    let ask = async || {
        let (replies, unreachable) = gather::<Option<T>>(&*shared.node, &question, None).await;
        let found = replies.into_iter().filter_map(|(node, reply)| Some((node, reply?)));
        // During a takeover two nodes may have the session; the higher epoch wins.
        (found.max_by_key(|(_, reply)| epoch(reply)), unreachable)
    };
    ask_owner(shared, client_id, ask).await
}

/// The answers of the nodes about a link's buffer, and the nodes that gave none.
async fn ask_link<T: DeserializeOwned>(
    shared: &Shared,
    link: &str,
    only: Option<&str>,
    ask: Ask,
) -> ApiResult<(Vec<(String, T)>, Vec<String>)> {
    if !shared.node.get(|state| state.links().get(link).is_some()) {
        if shared.node.get(|state| Site::find(state, link).is_some()) {
            return Err(ApiError::not_found(format!(
                "{link} is a site; its messages wait in the queue of client {LOGIN_PREFIX}{link}"
            )));
        }
        return Err(ApiError::not_found("Cluster link not found"));
    }
    let question = Question::Waiting(ask);
    let (replies, mut unreachable) = gather::<Option<T>>(&*shared.node, &question, only).await;
    if let Some(node) = only.filter(|_| replies.is_empty() && unreachable.is_empty()) {
        return Err(ApiError::not_found(format!("Node not found: {node}")));
    }
    let mut answers = Vec::new();
    for (node, reply) in replies {
        match reply {
            Some(answer) => answers.push((node, answer)),
            None => {
                crate::partial::note_missing(&node);
                unreachable.push(node);
            }
        }
    }
    Ok((answers, unreachable))
}

fn cursor_of(source: &Source) -> String {
    let json = match source {
        Source::Session { after, .. } => serde_json::to_vec(after),
        Source::Link { after, .. } => serde_json::to_vec(after),
    };
    URL_SAFE_NO_PAD.encode(json.unwrap_or_default())
}

/// Decodes the cursor of a request. The default value stands for the first page.
fn after<T: DeserializeOwned + Default>(query: &WaitingQuery) -> ApiResult<T> {
    let Some(cursor) = query.cursor.as_deref().filter(|it| !it.is_empty()) else {
        return Ok(T::default());
    };
    let json = URL_SAFE_NO_PAD.decode(cursor).ok();
    json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(|| {
        ApiError::bad_request("cursor: pass meta.cursor of the previous page unchanged")
    })
}

fn page_limits(query: &WaitingQuery) -> ApiResult<PageLimits> {
    let is_shown = query.payload.unwrap_or_default() != PayloadFormat::None;
    Ok(PageLimits {
        messages: limit_of(query.limit)?,
        payload_bytes_each: if is_shown { PAYLOAD_BYTES_MAX } else { 0 },
        payload_bytes: PAGE_PAYLOAD_BYTES,
    })
}

/// Makes one page of the excerpts of several nodes.
fn page_of(
    query: &WaitingQuery,
    mut source: Source,
    (excerpts, unreachable): (Vec<(String, Excerpt)>, Vec<String>),
) -> ApiResult<HttpResponse> {
    let (limit, format) = (limit_of(query.limit)?, query.payload.unwrap_or_default());
    let count = Some(excerpts.iter().map(|(_, excerpt)| excerpt.count).sum::<usize>());
    let (merged, hasnext) = rows::merge(excerpts, limit);
    let mut data = Vec::new();
    for (node, row) in merged {
        source.pass(&node, &row);
        data.extend(row.message.map(|message| rows::view(node, message, format)).transpose()?);
    }
    let cursor = hasnext.then(|| cursor_of(&source));
    let meta = PageMeta { limit, count, hasnext, cursor, unreachable, ..PageMeta::default() };
    Ok(HttpResponse::Ok().json(Page { data, meta }))
}

async fn queue(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    query: web::Query<WaitingQuery>,
) -> ApiResult<HttpResponse> {
    let source =
        Source::Session { client_id: id.to_string(), part: QueuePart::All, after: after(&query)? };
    let ask = Ask::Page(source.clone(), page_limits(&query)?);
    let excerpt = ask_session::<Excerpt>(&shared, &id, ask, |it| it.epoch).await?;
    page_of(&query, source, (vec![excerpt], Vec::new()))
}

async fn buffer(
    shared: web::Data<Shared>,
    name: web::Path<String>,
    query: web::Query<WaitingQuery>,
    only: web::Query<BufferQuery>,
) -> ApiResult<HttpResponse> {
    let source = Source::Link { name: name.to_string(), after: after(&query)? };
    let ask = Ask::Page(source.clone(), page_limits(&query)?);
    page_of(&query, source, ask_link(&shared, &name, only.node.as_deref(), ask).await?)
}

/// The question for a summary, and the number of its rows.
fn summary(source: Source, query: &WaitingTopicsQuery) -> ApiResult<(Ask, usize)> {
    if query.levels == Some(0) {
        return Err(ApiError::bad_request("levels: use 1 or more, or omit it for whole topics"));
    }
    Ok((Ask::Topics(source, query.levels), limit_of(query.limit.or(Some(TOPICS_DEFAULT)))?))
}

async fn queue_topics(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    query: web::Query<WaitingTopicsQuery>,
) -> ApiResult<HttpResponse> {
    let source = Source::Session { client_id: id.to_string(), part: QueuePart::All, after: None };
    let (ask, limit) = summary(source, &query)?;
    let (_, tally) = ask_session::<Tally>(&shared, &id, ask, |it| it.epoch).await?;
    Ok(HttpResponse::Ok().json(tally.view(limit, Vec::new())))
}

async fn buffer_topics(
    shared: web::Data<Shared>,
    name: web::Path<String>,
    query: web::Query<WaitingTopicsQuery>,
    only: web::Query<BufferQuery>,
) -> ApiResult<HttpResponse> {
    let source = Source::Link { name: name.to_string(), after: BTreeMap::new() };
    let (ask, limit) = summary(source, &query)?;
    let (tallies, unreachable) =
        ask_link::<Tally>(&shared, &name, only.node.as_deref(), ask).await?;
    let tally = tallies.into_iter().map(|(_, tally)| tally).fold(Tally::default(), Tally::merge);
    Ok(HttpResponse::Ok().json(tally.view(limit, unreachable)))
}

async fn mqueue_messages(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    query: web::Query<SessionMessagesQuery>,
) -> ApiResult<HttpResponse> {
    session_messages(&shared, &id, QueuePart::Queued, &query).await
}

async fn inflight_messages(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    query: web::Query<SessionMessagesQuery>,
) -> ApiResult<HttpResponse> {
    session_messages(&shared, &id, QueuePart::InFlight, &query).await
}

async fn session_messages(
    shared: &Shared,
    id: &str,
    part: QueuePart,
    query: &SessionMessagesQuery,
) -> ApiResult<HttpResponse> {
    let (after, limits) = emqx::parse(query)?;
    let ask = Ask::Page(Source::Session { client_id: id.to_owned(), part, after }, limits);
    let (_, excerpt) = ask_session::<Excerpt>(shared, id, ask, |it| it.epoch).await?;
    Ok(HttpResponse::Ok().json(emqx::page(excerpt, after, query.payload.unwrap_or_default())?))
}
