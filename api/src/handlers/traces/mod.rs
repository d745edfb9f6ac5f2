//! `/traces`: starts, reads and deletes traces. Only administrators may use them.

mod subscriber;
mod words;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use actix_web::http::header::{CACHE_CONTROL, ContentDisposition};
use actix_web::{HttpResponse, web};
use spanmq_api_model::{ExactQuery, NewTrace, TraceEvents, TraceQuery, TraceView};
use spanmq_linking::{NotStarted, TRACE_REMOTES_MAX, TRACE_SECONDS_MAX, TRACES_MAX};
use spanmq_trace::{RemoteState, Selector, Spec};

use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::logins::Caller;
use crate::payloads::Disclosure;
use crate::ports::NoQuorum;
use crate::question::traces::TracePart;
use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::rfc3339_ms;

const DEFAULT_SECONDS: u64 = 300;
const TEXT_BYTES_MAX: usize = 4_096;
/// How long the start of a trace waits for the answers of remotes.
const REMOTES_LIMIT: Duration = Duration::from_secs(3);
/// Maximum number of reads for one download. A node keeps ten pages of events.
const PAGES_MAX: usize = 16;
const POLL_PERIOD: Duration = Duration::from_millis(50);

pub(crate) fn endpoints(table: &mut Table) {
    table.get(
        "/traces",
        op("traces", "Lists the traces, oldest first.").list::<TraceView>(200),
        list,
    );
    table.post(
        "/traces",
        op("traces", "Starts a trace, and responds once the nodes and remotes record.")
            .query::<ExactQuery>()
            .body::<NewTrace>()
            .json::<TraceEvents>(201)
            .fails(&[409, 503]),
        start,
    );
    table.get(
        "/traces/{id}",
        op("traces", "Returns the events of a trace from all nodes and remotes.")
            .query::<TraceQuery>()
            .json::<TraceEvents>(200)
            .fails(&[400, 404]),
        read,
    );
    table.get(
        "/traces/{id}/download",
        op("traces", "Downloads all events of a trace as one file.")
            .json::<TraceEvents>(200)
            .fails(&[404]),
        download,
    );
    table.delete(
        "/traces/{id}",
        op("traces", "Ends a trace and discards its events.").empty(204).fails(&[404, 503]),
        delete,
    );
}

async fn list(shared: web::Data<Shared>) -> HttpResponse {
    let (mut all, now_ms) = shared.node.linking().traces();
    all.sort_by_key(|(_, spec)| spec.started_ms);
    HttpResponse::Ok().json(Vec::from_iter(all.iter().map(|(id, spec)| view(id, spec, now_ms))))
}

fn selector(new: &NewTrace) -> ApiResult<Selector> {
    let is_wrong = |text: &String| !(1..=TEXT_BYTES_MAX).contains(&text.len());
    if new.clientid.iter().chain(&new.topic).any(is_wrong) {
        return Err(ApiError::bad_request("clientid, topic: use 1 to 4,096 bytes"));
    }
    if let Some(filter) = &new.topic {
        spanmq_topic::check_filter(filter)
            .map_err(|error| ApiError::bad_request(format!("topic: {filter:?}: {error}")))?;
        if filter.starts_with("$LINK/") {
            return Err(ApiError::bad_request(
                "topic: give the topics of the messages, without $LINK/",
            ));
        }
    }
    let ip = new.ip.as_deref().map(str::parse).transpose();
    let ip =
        ip.map_err(|_| ApiError::bad_request("ip: use one IPv4 or IPv6 address, without a port"))?;
    let selector = Selector { client: new.clientid.clone(), ip, topic: new.topic.clone() };
    if selector == Selector::default() {
        return Err(ApiError::bad_request("Give clientid, topic or ip"));
    }
    Ok(selector)
}

async fn start(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    exact: web::Query<ExactQuery>,
    Body(new): Body<NewTrace>,
) -> ApiResult<HttpResponse> {
    for (field, name) in [("clientid", &new.clientid), ("topic", &new.topic)] {
        crate::padding::check(field, name.as_deref().unwrap_or_default(), *exact)?;
    }
    let (selector, seconds) = (selector(&new)?, new.duration_s.unwrap_or(DEFAULT_SECONDS));
    if !(1..=TRACE_SECONDS_MAX).contains(&seconds) {
        return Err(ApiError::bad_request("duration_s: use between one second and one hour"));
    }
    if new.remotes.as_ref().is_some_and(|it| it.len() > TRACE_REMOTES_MAX) {
        return Err(ApiError::bad_request(format!("remotes: give at most {TRACE_REMOTES_MAX}")));
    }
    shared.node.barrier().await?;
    let subscriptions = subscriber::filters(&shared, selector.client.as_deref()).await;
    let (payloads, by) = (new.payloads, caller.name.clone());
    let spec = Spec { selector, payloads, by, subscriptions, ..Spec::default() };
    let started = shared.node.linking().start_trace(spec, seconds, new.remotes.as_deref()).await;
    let id = started.map_err(|error| match error {
        NotStarted::NoQuorum => NoQuorum.into(),
        NotStarted::TooMany => {
            let message =
                format!("{TRACES_MAX} traces are running; delete one, or wait for its end");
            ApiError::new(409, "CONFLICT", message)
        }
        NotStarted::UnknownRemote(name) => {
            ApiError::bad_request(format!("remotes: there is no link or site named {name:?}"))
        }
    })?;
    let began = Instant::now();
    loop {
        let events = events(&shared, &id, BTreeMap::new()).await?;
        let is_pending =
            events.remotes.iter().any(|it| it.status == <&str>::from(RemoteState::Pending));
        if !is_pending || began.elapsed() >= REMOTES_LIMIT {
            return Ok(HttpResponse::Created().json(events));
        }
        tokio::time::sleep(POLL_PERIOD).await;
    }
}

async fn read(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    query: web::Query<TraceQuery>,
    disclosure: web::ReqData<Disclosure>,
) -> ApiResult<HttpResponse> {
    let seen = positions(query.cursor.as_deref().unwrap_or_default())?;
    let mut found = events(&shared, &id, seen).await?;
    if found.data.iter().any(|event| event.payload.is_some()) && !disclosure.allows() {
        found.data.iter_mut().for_each(|event| event.payload = None);
    }
    Ok(HttpResponse::Ok().json(found))
}

/// The number of events of each node that precede a cursor.
fn positions(cursor: &str) -> ApiResult<BTreeMap<String, usize>> {
    let of_node = |part: &str| {
        let (count, node) = part.split_once(':')?;
        Some((node.to_owned(), count.parse().ok()?))
    };
    let seen: Option<_> = cursor.split_terminator(',').map(of_node).collect();
    seen.ok_or_else(|| ApiError::bad_request("cursor: use that of the previous response"))
}

async fn download(shared: web::Data<Shared>, id: web::Path<String>) -> ApiResult<HttpResponse> {
    let mut all = events(&shared, &id, BTreeMap::new()).await?;
    for _ in 1..PAGES_MAX {
        if !all.more {
            break;
        }
        let mut next = events(&shared, &id, positions(&all.cursor)?).await?;
        all.data.append(&mut next.data);
        all = TraceEvents { data: all.data, ..next };
    }
    // Times in RFC 3339 and UTC sort as text.
    all.data.sort_by(|a, b| a.time.cmp(&b.time));
    let file = ContentDisposition::attachment(format!("spanmq-trace-{}.json", all.trace.id));
    Ok(HttpResponse::Ok().insert_header(file).insert_header((CACHE_CONTROL, "no-store")).json(all))
}

async fn delete(shared: web::Data<Shared>, id: web::Path<String>) -> ApiResult<HttpResponse> {
    find(&shared, &id).await?;
    match shared.node.linking().delete_trace(&id).await {
        true => Ok(HttpResponse::NoContent().finish()),
        false => Err(NoQuorum.into()),
    }
}

/// The trace with this ID, and the present time by its clock.
async fn find(shared: &Shared, id: &str) -> ApiResult<(Spec, u64)> {
    let find = || {
        let (all, now_ms) = shared.node.linking().traces();
        all.into_iter().find(|it| it.0 == id).map(|it| (it.1, now_ms))
    };
    if find().is_none() {
        shared.catch_up().await;
    }
    find().ok_or_else(|| {
        ApiError::not_found("There is no such trace; one is deleted ten minutes after its end")
    })
}

async fn events(
    shared: &Shared,
    id: &str,
    mut seen: BTreeMap<String, usize>,
) -> ApiResult<TraceEvents> {
    let (spec, now_ms) = find(shared, id).await?;
    let question = Question::Trace(id.to_owned(), seen.clone());
    let (parts, unreachable) = gather::<TracePart>(&*shared.node, &question, None).await;
    let state_of = |name: &String| {
        let reported = parts.iter().filter_map(|(_, part)| part.remotes.get(name).copied());
        (name.clone(), reported.max().unwrap_or(RemoteState::Pending))
    };
    let remotes: BTreeMap<_, _> = spec.remotes.iter().map(state_of).collect();
    let dropped = parts.iter().map(|(_, it)| it.page.dropped).fold(0, u64::saturating_add);
    let (more, cluster) = (parts.iter().any(|(_, it)| it.more), shared.node.cluster_name());
    let age = Duration::from_millis(now_ms.saturating_sub(spec.started_ms));
    let restarted = parts.iter().filter(|(_, it)| it.uptime < age).map(|it| it.0.clone()).collect();
    let mut events = Vec::new();
    for (node, TracePart { page, .. }) in parts {
        seen.insert(node.clone(), page.first + page.events.len());
        events.extend(page.events.into_iter().map(|event| (event, node.clone())));
    }
    events.sort_by_key(|(event, _)| event.at_us);
    let shown = |(event, node)| words::event(event, &cluster, node, &remotes);
    Ok(TraceEvents {
        trace: view(id, &spec, now_ms),
        data: events.into_iter().map(shown).collect(),
        cursor: seen
            .iter()
            .map(|(node, count)| format!("{count}:{node}"))
            .collect::<Vec<_>>()
            .join(","),
        more,
        dropped,
        remotes: remotes.iter().map(|(name, state)| words::remote(name, *state)).collect(),
        remotes_omitted: spec.remotes_omitted,
        unreachable,
        restarted,
    })
}

fn view(id: &str, spec: &Spec, now_ms: u64) -> TraceView {
    let Selector { client, ip, topic } = spec.selector.clone();
    TraceView {
        id: id.to_owned(),
        clientid: client,
        topic,
        ip: ip.map(|it| it.to_string()),
        payloads: spec.payloads,
        started_at: rfc3339_ms(spec.started_ms),
        ends_at: rfc3339_ms(spec.ends_ms),
        running: now_ms < spec.ends_ms,
        started_by: spec.origin.as_deref().map_or(&*spec.by, words::short).to_owned(),
        from_remote: spec.origin.is_some(),
    }
}
