//! `/topic_samples`: counts messages and bytes by topic on all nodes, for a limited time. A sample
//! exists only in the memory of the nodes, so it needs no quorum.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use spanmq_api_model::{
    NewTopicSample, OtherTopics, TopicCount, TopicRanking, TopicSample, TopicSampleQuery,
};
use spanmq_link_protocol::topics::LOGIN_PREFIX;
use spanmq_sites::Site;
use spanmq_state::State;
use spanmq_trace::top::{Count, Direction, Part, RUNNING_MAX, Ranking, Remote, Row, Spec};

use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::question::top::Action;
use crate::question::{Question, gather};
use crate::shared::Shared;
use crate::table::{Table, op};

const DEFAULT_SECONDS: u64 = 10;
const SECONDS_MAX: u64 = 3_600;
const LEVELS_MAX: usize = 128;
const FILTER_BYTES_MAX: usize = 4_096;
const DEFAULT_ROWS: usize = 20;
const ROWS_MAX: usize = 1_000;

pub(crate) fn endpoints(table: &mut Table) {
    table.post(
        "/topic_samples",
        op("topic samples", "Starts to count messages and bytes by topic.")
            .body::<NewTopicSample>()
            .json::<TopicSample>(201)
            .fails(&[404, 409]),
        start,
    );
    table.get(
        "/topic_samples/{id}",
        op(
            "topic samples",
            "Returns the busiest topics so far. A sample stops if unread for 15 s.",
        )
        .query::<TopicSampleQuery>()
        .json::<TopicSample>(200)
        .fails(&[400, 404]),
        read,
    );
    table.delete(
        "/topic_samples/{id}",
        op("topic samples", "Ends a sample and discards its counts.").empty(204).fails(&[404]),
        delete,
    );
}

/// The replies of all nodes to one action.
struct Replies {
    /// The sum of the nodes' parts.
    sum: Option<Part>,
    /// The nodes that have replied without a part.
    without: Vec<String>,
    silent: Vec<String>,
}

async fn ask(shared: &Shared, id: &str, action: Action) -> Replies {
    let question = Question::TopicSample(id.to_owned(), action);
    let (parts, silent) = gather::<Option<Part>>(&*shared.node, &question, None).await;
    let without = parts.iter().filter(|it| it.1.is_none()).map(|it| it.0.clone()).collect();
    Replies { sum: parts.into_iter().filter_map(|it| it.1).reduce(Part::merge), without, silent }
}

async fn start(
    shared: web::Data<Shared>,
    Body(new): Body<NewTopicSample>,
) -> ApiResult<HttpResponse> {
    let mut spec = spec(&new)?;
    if let Some(name) = &new.link {
        spec.remote = Some(remote(&shared, name).await?);
    }
    let id = format!("{:016x}", rand::random::<u64>());
    let replies = ask(&shared, &id, Action::Start(spec)).await;
    if !replies.without.is_empty() {
        ask(&shared, &id, Action::Discard).await;
        let message = format!("{RUNNING_MAX} samples of topics are running; wait until one ends");
        return Err(ApiError::new(409, "CONFLICT", message));
    }
    let order = Order::of(&TopicSampleQuery::default())?;
    Ok(HttpResponse::Created().json(view(id, replies, &order)?))
}

async fn read(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    query: web::Query<TopicSampleQuery>,
) -> ApiResult<HttpResponse> {
    let order = Order::of(&query)?;
    let replies = ask(&shared, &id, Action::Read).await;
    Ok(HttpResponse::Ok().json(view(id.into_inner(), replies, &order)?))
}

async fn delete(shared: web::Data<Shared>, id: web::Path<String>) -> ApiResult<HttpResponse> {
    ask(&shared, &id, Action::Discard).await.sum.ok_or_else(no_such_sample)?;
    Ok(HttpResponse::NoContent().finish())
}

fn no_such_sample() -> ApiError {
    ApiError::not_found("There is no such sample; one is deleted a minute after its end")
}

/// Checks all of a request but its link.
fn spec(new: &NewTopicSample) -> ApiResult<Spec> {
    let seconds = new.duration_s.unwrap_or(DEFAULT_SECONDS);
    if !(1..=SECONDS_MAX).contains(&seconds) {
        return Err(ApiError::bad_request("duration_s: use between one second and one hour"));
    }
    if new.levels.is_some_and(|it| !(1..=LEVELS_MAX).contains(&it)) {
        return Err(ApiError::bad_request(format!("levels: use 1 to {LEVELS_MAX}")));
    }
    if let Some(filter) = &new.topic {
        if filter.len() > FILTER_BYTES_MAX {
            return Err(ApiError::bad_request("topic: use at most 4,096 bytes"));
        }
        spanmq_topic::check_filter(filter)
            .map_err(|error| ApiError::bad_request(format!("topic: {filter:?}: {error}")))?;
    }
    let duration = Duration::from_secs(seconds);
    Ok(Spec { duration, remote: None, levels: new.levels, filter: new.topic.clone() })
}

/// The link with this name, or else the site. A site may also be given by its login.
async fn remote(shared: &Shared, name: &str) -> ApiResult<Remote> {
    let find = || {
        let state = shared.node.get(State::clone);
        if state.links().get(name).is_some() {
            return Some(Remote::Link(name.to_owned()));
        }
        let site = name.strip_prefix(LOGIN_PREFIX).unwrap_or(name);
        Site::find(&state, site).map(|_| Remote::Site(site.to_owned()))
    };
    if find().is_none() {
        shared.catch_up().await;
    }
    find().ok_or_else(|| {
        ApiError::not_found(format!("link: there is no link or site named {name:?}"))
    })
}

/// Which rows a response has.
struct Order {
    name: &'static str,
    measure: fn(Count) -> u64,
    limit: usize,
}

impl Order {
    fn of(query: &TopicSampleQuery) -> ApiResult<Self> {
        let limit = query.limit.unwrap_or(DEFAULT_ROWS);
        if !(1..=ROWS_MAX).contains(&limit) {
            return Err(ApiError::bad_request("limit: use 1 to 1,000"));
        }
        match query.sort.as_deref() {
            None | Some("bytes") => Ok(Self { name: "bytes", measure: |it| it.bytes, limit }),
            Some("messages") => Ok(Self { name: "messages", measure: |it| it.messages, limit }),
            Some(_) => Err(ApiError::bad_request("sort: use bytes or messages")),
        }
    }
}

fn view(id: String, replies: Replies, order: &Order) -> ApiResult<TopicSample> {
    let Part { spec, state, elapsed, tallies } = replies.sum.ok_or_else(no_such_sample)?;
    let mut unreachable = [replies.silent, replies.without].concat();
    unreachable.sort_unstable();
    unreachable.iter().for_each(|node| crate::partial::note_missing(node));
    let ranked = tallies.into_iter().map(|it| ranking(it.0, it.1.rank(order.measure, order.limit)));
    Ok(TopicSample {
        id,
        state: <&str>::from(state).to_owned(),
        duration_s: spec.duration.as_secs(),
        elapsed_ms: u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
        link: spec.remote.map(|(Remote::Link(name) | Remote::Site(name))| name),
        levels: spec.levels,
        topic: spec.filter,
        sort: order.name.to_owned(),
        directions: ranked.collect(),
        unreachable,
    })
}

fn ranking(direction: Direction, ranking: Ranking) -> TopicRanking {
    let Ranking { total, topics, rows, other, other_topic_max } = ranking;
    let count = |(topic, Row { min, max }): (Box<str>, Row)| TopicCount {
        topic: topic.into(),
        messages: min.messages,
        bytes: min.bytes,
        messages_max: max.messages,
        bytes_max: max.bytes,
    };
    TopicRanking {
        direction: <&str>::from(direction).to_owned(),
        messages: total.messages,
        bytes: total.bytes,
        topics,
        exact: rows.iter().all(|(_, row)| row.min == row.max),
        data: rows.into_iter().map(count).collect(),
        other: OtherTopics {
            messages: other.messages,
            bytes: other.bytes,
            topic_messages_max: other_topic_max.messages,
            topic_bytes_max: other_topic_max.bytes,
        },
    }
}
