//! `/console`: publish and subscribe from the web UI. Only logged-in administrators may use it.
//! Requests are audited like every POST, and rate-limited for interactive use. Programs should use
//! MQTT or `/publish`.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use actix_web::{Error, HttpRequest, HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::stream;
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use serde_json::json;
use spanmq_access::Role;
use spanmq_api_model::{ConsoleSubscribe, PublishRequest, PublishResult};
use spanmq_mqtt::tap::{Sink, Tap, Tapped};
use spanmq_topic::TopicFilter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use super::messages;
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::logins;
use crate::logins::Caller;
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::time::{now_ms, rfc3339_ms};

/// Rate limit per node for publishes and new subscriptions. Further requests get 429.
const REQUESTS_PER_MINUTE: NonZeroU32 = NonZeroU32::new(60).expect("it is not zero");
/// Rate limit for the messages of one subscription. Excess messages are skipped and counted.
const MESSAGES_PER_SECOND: NonZeroU32 = NonZeroU32::new(50).expect("it is not zero");
/// Maximum number of messages queued for a slow browser. Excess messages are skipped and counted.
const QUEUED_MAX: usize = 100;
/// Longer payloads are truncated to this size.
const PAYLOAD_BYTES_MAX: usize = 4_096;
/// Maximum number of console subscriptions per node. Further requests get 429.
const STREAMS_MAX: usize = 8;
/// Maximum lifetime of a subscription, so that a forgotten browser tab stops pulling messages from
/// other nodes and clusters.
const STREAM_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// Interval for sending the count of skipped messages. The write also detects a disconnected
/// browser.
const PERIOD: Duration = Duration::from_secs(1);
/// Longest wait for the cluster to confirm a subscription.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(12);

/// The console's rate and subscription limits on one node.
pub(crate) struct Console {
    requests: DefaultDirectRateLimiter,
    streams: Arc<Semaphore>,
}

impl Default for Console {
    fn default() -> Self {
        let requests = RateLimiter::direct(Quota::per_minute(REQUESTS_PER_MINUTE));
        Self { requests, streams: Arc::new(Semaphore::new(STREAMS_MAX)) }
    }
}

impl Console {
    fn admit(&self) -> ApiResult<()> {
        let refuse = |_| {
            too_many(format!(
                "The console allows {REQUESTS_PER_MINUTE} requests a minute; wait, or use an MQTT client"
            ))
        };
        self.requests.check().map_err(refuse)
    }
}

fn too_many(message: String) -> ApiError {
    ApiError::new(429, "TOO_MANY_REQUESTS", message).retry_after(1)
}

pub(crate) fn endpoints(table: &mut Table) {
    table.post(
        "/console/publish",
        op("messages", "Publishes as an administrator. Audited, and limited to 60 per minute.")
            .body::<PublishRequest>()
            .json::<PublishResult>(200)
            .json::<PublishResult>(202)
            .fails(&[429, 503]),
        publish,
    );
    table.post(
        "/console/subscribe",
        op(
            "messages",
            "Subscribes as an administrator, for at most 15 minutes. Streams server-sent events: \
             up to 50 `message` events per second, and `skipped` with the number of the others.",
        )
        .body::<ConsoleSubscribe>()
        .event_stream(200)
        .fails(&[429, 503]),
        subscribe,
    );
}

async fn publish(
    shared: web::Data<Shared>,
    console: web::Data<Console>,
    caller: web::ReqData<Caller>,
    request: HttpRequest,
    body: Body<PublishRequest>,
) -> ApiResult<HttpResponse> {
    console.admit()?;
    messages::publish(shared, caller, request, body).await
}

/// Parses a console filter. Of the `$` filters only `$SYS/` is allowed: a shared subscription would
/// take messages away from its group, and `$LINK/` is reserved for links.
fn filter(text: &str) -> ApiResult<TopicFilter> {
    if text.starts_with('$') && !text.starts_with("$SYS/") {
        return Err(ApiError::bad_request(
            "topic: of the filters that begin with $, only $SYS/ is allowed",
        ));
    }
    TopicFilter::new(text).map_err(|error| ApiError::bad_request(format!("topic: {error}")))
}

async fn subscribe(
    shared: web::Data<Shared>,
    console: web::Data<Console>,
    caller: web::ReqData<Caller>,
    request: HttpRequest,
    body: Body<ConsoleSubscribe>,
) -> ApiResult<HttpResponse> {
    let filter = filter(&body.0.topic)?;
    console.admit()?;
    let full = |_| too_many(format!("This node has {STREAMS_MAX} console subscriptions; stop one"));
    let permit = console.streams.clone().try_acquire_owned().map_err(full)?;
    let ((sender, events), (answer, mut answered)) = (mpsc::channel(QUEUED_MAX), mpsc::channel(1));
    let skipped = Arc::<AtomicU64>::default();
    let peer = request.peer_addr().unwrap_or(([0, 0, 0, 0], 0).into());
    let tap = shared.node.broker().tap(
        &filter,
        &caller.name,
        peer,
        sink(answer, sender, skipped.clone()),
    );
    if timeout(SUBSCRIBE_TIMEOUT, answered.recv()).await != Ok(Some(true)) {
        let message = "The broker refused the subscription; check that the cluster has a majority, \
                       this node accepts clients, and the mqtt settings allow the filter";
        return Err(ApiError::new(503, "SUBSCRIPTION_REFUSED", message));
    }
    let (caller, began) = (caller.into_inner(), Instant::now());
    let stream =
        Stream { shared, caller, events, skipped, began, due: began, _held: (tap, permit) };
    let events = stream::unfold(stream, |mut stream| async move {
        Some((Ok::<_, Error>(web::Bytes::from(stream.next().await?)), stream))
    });
    Ok(HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header(("cache-control", "no-store"))
        .insert_header(("x-accel-buffering", "no"))
        .streaming(events))
}

fn sink(answer: mpsc::Sender<bool>, events: mpsc::Sender<String>, skipped: Arc<AtomicU64>) -> Sink {
    let rate = RateLimiter::direct(Quota::per_second(MESSAGES_PER_SECOND));
    Box::new(move |tapped| match tapped {
        Tapped::Subscribed(granted) => {
            // Ignore a send error: the HTTP request may have timed out and stopped waiting.
            let _ = answer.try_send(granted);
        }
        Tapped::Message { topic, payload, retained } => {
            let Some(slot) = rate.check().ok().and_then(|()| events.try_reserve().ok()) else {
                skipped.fetch_add(1, Ordering::Relaxed);
                return;
            };
            let data = json!({
                "at": rfc3339_ms(now_ms()),
                "topic": topic,
                "retained": retained,
                "payload": STANDARD.encode(payload.get(..PAYLOAD_BYTES_MAX).unwrap_or(payload)),
                "payload_bytes": payload.len(),
            });
            slot.send(format!("event: message\ndata: {data}\n\n"));
        }
    })
}

struct Stream {
    shared: web::Data<Shared>,
    caller: Caller,
    events: mpsc::Receiver<String>,
    skipped: Arc<AtomicU64>,
    began: Instant,
    due: Instant,
    _held: (Tap, OwnedSemaphorePermit),
}

impl Stream {
    /// The next event for the browser, or `None` once the subscription's lifetime is over, or the
    /// user's login or the MQTT session has ended.
    async fn next(&mut self) -> Option<String> {
        if let Some(left) = self.due.checked_duration_since(Instant::now())
            && let Ok(event) = timeout(left, self.events.recv()).await
        {
            return event;
        }
        self.due = Instant::now() + PERIOD;
        let continues = self.began.elapsed() < STREAM_LIFETIME
            && logins::present_role(&self.shared, &self.caller) == Some(Role::Administrator);
        continues
            .then(|| format!("event: skipped\ndata: {}\n\n", self.skipped.load(Ordering::Relaxed)))
    }
}
