//! `/events`: streams state changes as server-sent events (HTML Living Standard, section 9.2). The
//! web UI uses it instead of polling, and scripts may too.
//!
//! The state is collected at most once a second, regardless of the number of open streams, and not
//! at all if there are none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix_web::web::Bytes;
use actix_web::{Error, HttpResponse, web};
use futures_util::stream;
use serde_json::{Value, json};
use spanmq_api_model::AlarmView;
use spanmq_link_protocol::status::{Dialect, roll_up};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use super::operations::active_alarms;
use crate::auth::Identity;
use crate::error::{ApiError, ApiResult};
use crate::ports::Node;
use crate::question;
use crate::shared::Shared;
use crate::table::{Table, op};

const PATH: &str = "/events";
/// How often the state is checked for changes.
const PERIOD: Duration = Duration::from_secs(1);
/// Interval of keep-alive comments on an idle stream. They keep proxies from closing it, and detect
/// a disconnected client.
const COMMENT_PERIOD: Duration = Duration::from_secs(5);
/// A stream ends after this time. Clients reconnect automatically, which renews their login.
const STREAM_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// Maximum number of open streams per node.
const STREAMS_MAX: usize = 200;

pub(crate) fn endpoints(table: &mut Table) {
    table.get(
        PATH,
        op(
            "monitoring",
            "Streams the server-sent events `cluster`, `links` and `alarms`, each with its complete \
             value: once at the start, and then within a second or two of each change.",
        )
        .event_stream(200)
        .fails(&[503]),
        events,
    );
}

/// State shared by all event streams: the cached values and the stream limit.
pub(crate) struct Live {
    gathered: Mutex<Option<(Instant, Arc<Topics>)>>,
    streams: Arc<Semaphore>,
}

/// The JSON value of each event type.
type Topics = BTreeMap<&'static str, String>;

impl Default for Live {
    fn default() -> Self {
        Self { gathered: Mutex::default(), streams: Arc::new(Semaphore::new(STREAMS_MAX)) }
    }
}

impl Live {
    /// The current JSON value of each event type, cached for at most `PERIOD`.
    async fn topics(&self, node: &dyn Node) -> Arc<Topics> {
        let mut gathered = self.gathered.lock().await;
        if let Some((at, topics)) = &*gathered
            && at.elapsed() < PERIOD
        {
            return topics.clone();
        }
        let topics = Arc::new(gather(node).await);
        *gathered = Some((Instant::now(), topics.clone()));
        topics
    }
}

async fn gather(node: &dyn Node) -> Topics {
    let view = node.cluster();
    let members = view.members.iter().map(|member| {
        let role = (Some(member.id) == view.leader).then_some("leader");
        json!({ "node": member.name, "running": member.running, "role": role })
    });
    let cluster = json!({
        "quorum": view.quorum,
        "term": view.term,
        "failures_tolerated": view.failures_tolerated,
        "nodes": members.collect::<Vec<_>>(),
    });
    let links: Vec<(String, u64, bool)> = node.get(|state| {
        let list = state.links().list();
        list.map(|link| (link.name.to_string(), link.revision, link.paused)).collect()
    });
    // Omit each alarm's duration, because it changes constantly.
    let row = |alarm: AlarmView| {
        json!({
            "node": alarm.node,
            "name": alarm.name,
            "message": alarm.message,
            "activate_at": alarm.activate_at,
        })
    };
    let alarms: Vec<Value> = active_alarms(node).await.into_iter().map(row).collect();
    let names: Vec<String> = links.iter().map(|(name, ..)| name.clone()).collect();
    let states = question::links::link_states(node, &names).await;
    let links: Vec<Value> =
        links.into_iter().zip(states.into_iter().map(|it| it.nodes)).map(link).collect();
    [("cluster", cluster), ("links", json!(links)), ("alarms", json!(alarms))]
        .map(|(topic, value)| (topic, value.to_string()))
        .into()
}

fn link(
    ((name, revision, paused), nodes): (
        (String, u64, bool),
        Vec<spanmq_link_protocol::status::NodeLinkState>,
    ),
) -> Value {
    let rolled = roll_up(nodes, Dialect::Guide);
    json!({
        "name": name,
        "revision": revision,
        "paused": paused,
        "status": rolled.status,
        "replication_status": rolled.replication_status,
        "reason": rolled.reason.map(|reason| reason.code),
        "warnings": Vec::from_iter(rolled.warnings.iter().map(|warning| warning.code.as_str())),
        "node_status": rolled
            .node_status
            .iter()
            .map(|row| {
                json!({
                    "node": row.node,
                    "status": row.status,
                    "replication_status": row.replication_status,
                    "reason": row.reason.as_ref().map(|reason| reason.code.as_str()),
                })
            })
            .collect::<Vec<_>>(),
    })
}

/// The state of one client's event stream.
struct Stream {
    shared: web::Data<Shared>,
    live: web::Data<Live>,
    identity: Identity,
    sent: Topics,
    began: Instant,
    last_sent: Instant,
    _permit: OwnedSemaphorePermit,
}

async fn events(
    shared: web::Data<Shared>,
    live: web::Data<Live>,
    identity: web::ReqData<Identity>,
) -> ApiResult<HttpResponse> {
    let permit = live.streams.clone().try_acquire_owned().map_err(|_| {
        ApiError::unavailable(format!(
            "This node serves {STREAMS_MAX} event streams already; close some, or ask another node."
        ))
    })?;
    let now = Instant::now();
    let (sent, began, last_sent) = (Topics::new(), now, now);
    let identity = identity.into_inner();
    let stream = Stream { shared, live, identity, sent, began, last_sent, _permit: permit };
    let events = stream::unfold(stream, |mut stream| async move {
        let text = stream.next().await?;
        Some((Ok::<_, Error>(Bytes::from(text)), stream))
    });
    Ok(HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header(("cache-control", "no-store"))
        .insert_header(("x-accel-buffering", "no"))
        .streaming(events))
}

impl Stream {
    /// The next chunk of the stream, or `None` when its lifetime is over or its caller is revoked.
    async fn next(&mut self) -> Option<String> {
        loop {
            if self.began.elapsed() >= STREAM_LIFETIME
                || !self.identity.may_still_read(&self.shared, PATH)
            {
                return None;
            }
            let topics = self.live.topics(&*self.shared.node).await;
            let changes = changes(&mut self.sent, &topics);
            if !changes.is_empty() {
                self.last_sent = Instant::now();
                return Some(changes);
            }
            if self.last_sent.elapsed() >= COMMENT_PERIOD {
                self.last_sent = Instant::now();
                return Some(":\n\n".to_owned());
            }
            tokio::time::sleep(PERIOD).await;
        }
    }
}

/// Formats an event for each value that differs from the one last sent, and updates `sent`. Compact
/// JSON has no line breaks, so each value fits on one `data:` line.
fn changes(sent: &mut Topics, topics: &Topics) -> String {
    let mut text = String::new();
    for (topic, value) in topics {
        if sent.get(topic) != Some(value) {
            text.push_str(&format!("event: {topic}\ndata: {value}\n\n"));
            sent.insert(topic, value.clone());
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_stream_sends_only_values_that_have_changed() {
        let mut sent = Topics::new();
        let mut topics: Topics = [("alarms", "[]".to_owned()), ("links", "[1]".to_owned())].into();
        let first = "event: alarms\ndata: []\n\nevent: links\ndata: [1]\n\n";
        assert_eq!(changes(&mut sent, &topics), first);
        assert_eq!(changes(&mut sent, &topics), "");
        topics.insert("links", "[2]".to_owned());
        assert_eq!(changes(&mut sent, &topics), "event: links\ndata: [2]\n\n");
    }
}
