//! `/publish` and `/publish/bulk`: publishing MQTT messages over REST.

use std::sync::Arc;
use std::time::Duration;

use actix_web::{HttpRequest, HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use spanmq_api_model::{PayloadEncoding, PublishProperties, PublishRequest, PublishResult};
use spanmq_clock::Instant;
use spanmq_mqtt::ports::{Done, Outcome, Outcomes};
use spanmq_reason_code::ReasonCode;
use spanmq_session::{Message, MessageId, Origin, Properties, ProtocolVersion, Publisher, QoS};
use spanmq_topic::{Charset, TopicName};

use crate::body::{Body, Rows};
use crate::error::{ApiError, ApiResult};
use crate::logins::Caller;
use crate::shared::Shared;
use crate::table::{Table, op};

/// Maximum number of messages in one bulk request. The body size limit, 1 MiB by default, applies
/// too.
const BULK_MAX: usize = 10_000;
/// Longest wait for every destination to accept a published message.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn endpoints(table: &mut Table) {
    table.post(
        "/publish",
        op("messages", "Publishes a message, and responds once every destination accepts it.")
            .body::<PublishRequest>()
            .json::<PublishResult>(200)
            .json::<PublishResult>(202)
            .fails(&[503]),
        publish,
    );
    table.post(
        "/publish/bulk",
        op("messages", "Publishes messages in order.")
            .body_list::<PublishRequest>()
            .list::<PublishResult>(200)
            .list::<PublishResult>(202)
            .list::<PublishResult>(207)
            .fails(&[503]),
        publish_bulk,
    );
}

pub(crate) async fn publish(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    request: HttpRequest,
    body: Body<PublishRequest>,
) -> ApiResult<HttpResponse> {
    let message = message(&shared, &caller, &request, body.0).map_err(ApiError::bad_request)?;
    let id = message.id;
    let outcome = send(&shared, vec![message]).await?.get(0).for_publisher();
    let answer = result(id, outcome);
    match outcome {
        Outcome::Held => Ok(HttpResponse::Ok().json(answer)),
        Outcome::NoSubscribers => Ok(HttpResponse::Accepted().json(answer)),
        Outcome::Refused(code) => Err(unconfirmed(&format!("reason code {code:#04x}"))),
    }
}

async fn publish_bulk(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    request: HttpRequest,
    body: Rows<PublishRequest>,
) -> ApiResult<HttpResponse> {
    if body.0.len() > BULK_MAX {
        return Err(ApiError::bad_request(format!("At most {BULK_MAX} messages at once")));
    }
    let mut messages = Vec::with_capacity(body.0.len());
    for (index, one) in body.0.into_iter().enumerate() {
        let made = message(&shared, &caller, &request, one);
        messages.push(made.map_err(|why| ApiError::bad_request(format!("[{index}].{why}")))?);
    }
    let ids: Vec<MessageId> = messages.iter().map(|message| message.id).collect();
    let outcomes = send(&shared, messages).await?;
    let outcome = |index| outcomes.get(index).for_publisher();
    let refused = (0..ids.len()).any(|index| matches!(outcome(index), Outcome::Refused(_)));
    let wanted = (0..ids.len()).any(|index| outcome(index) == Outcome::Held);
    let answers: Vec<_> = ids.iter().enumerate().map(|(n, id)| result(*id, outcome(n))).collect();
    let mut response = match (refused, wanted || ids.is_empty()) {
        (true, _) => HttpResponse::MultiStatus(),
        (false, true) => HttpResponse::Ok(),
        (false, false) => HttpResponse::Accepted(),
    };
    Ok(response.json(answers))
}

fn result(id: MessageId, outcome: Outcome) -> PublishResult {
    let id = Some(id.to_string());
    match outcome {
        Outcome::Held => PublishResult { id, reason_code: None, message: None },
        Outcome::NoSubscribers => PublishResult {
            id,
            reason_code: Some(ReasonCode::NO_MATCHING_SUBSCRIBERS.into()),
            message: Some("no_matching_subscribers".to_owned()),
        },
        Outcome::Refused(code) => PublishResult {
            id: None,
            reason_code: Some(code.into()),
            message: Some("not confirmed; some subscribers may have received it".to_owned()),
        },
    }
}

/// A message goes to all its destinations at once, so the refusal of one does not stop the others.
fn unconfirmed(why: &str) -> ApiError {
    ApiError::uncertain(format!(
        "Not all destinations confirmed ({why}), so delivery is uncertain. Some subscribers may \
         have received the message, and would get it twice if you publish it again."
    ))
}

async fn send(shared: &Shared, messages: Vec<Arc<Message>>) -> ApiResult<Outcomes> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let done = Done::new(move |outcomes: Option<Outcomes>| {
        let _ = sender.send(outcomes);
    });
    shared.node.broker().publish(messages, done);
    let late = || unconfirmed("no answer in time");
    let answered = tokio::time::timeout(PUBLISH_TIMEOUT, receiver).await.map_err(|_| late())?;
    answered.ok().flatten().ok_or_else(late)
}

/// Validates a publish request and builds its MQTT message.
///
/// # Errors
/// A message that names the invalid field and the problem.
fn message(
    shared: &Shared,
    caller: &Caller,
    request: &HttpRequest,
    body: PublishRequest,
) -> Result<Arc<Message>, String> {
    let topic = TopicName::new(body.topic.as_str())
        .map_err(|error| format!("topic: {:?} is not a topic name: {error}", body.topic))?;
    let charset = shared.node.broker().charset();
    charset.check(&topic).map_err(|bad| format!("topic: {bad}"))?;
    if body.topic.starts_with('$') {
        return Err("topic: topics that begin with $ are reserved for the broker".to_owned());
    }
    let payload = match body.payload_encoding {
        PayloadEncoding::Plain => body.payload.into_bytes(),
        PayloadEncoding::Base64 => STANDARD
            .decode(body.payload.as_bytes())
            .map_err(|error| format!("payload: invalid base64: {error}"))?,
    };
    let qos = QoS::from_u8(body.qos).ok_or_else(|| "qos: use 0, 1 or 2".to_owned())?;
    Ok(Arc::new(Message {
        id: MessageId(rand::random()),
        topic,
        payload: payload.into(),
        qos,
        retain: body.retain,
        properties: properties(body.properties.unwrap_or_default(), charset)?.into(),
        from: body.clientid.unwrap_or_else(|| format!("rest@{}", shared.node.name())).into(),
        publisher: Publisher {
            username: Some(caller.name.as_str().into()),
            peer: request.peer_addr(),
            version: ProtocolVersion::V5,
        },
        timestamp_ms: spanmq_clock::expiry_clock_ms(),
        received: Instant::now(),
        origin: Origin::Local,
        link_wait_s: 0,
        repeated: false,
    }))
}

fn properties(properties: PublishProperties, charset: Charset) -> Result<Properties, String> {
    let user = properties.user_properties.unwrap_or_default();
    let properties = Properties {
        payload_is_utf8: properties.payload_format_indicator.map(|format| format == 1),
        message_expiry: properties.message_expiry_interval,
        content_type: properties.content_type.map(Into::into),
        response_topic: properties.response_topic.map(Into::into),
        correlation_data: properties.correlation_data.map(|data| data.into_bytes().into()),
        user: user.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
    };
    properties.check(charset).map_err(|(name, bad)| format!("properties.{name}: {bad}"))?;
    Ok(properties)
}
