//! Retained messages of a backup: a page at a time, as there may be a gigabyte of them.

use actix_web::{HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use spanmq_session::codec::decode_message;
use spanmq_state::command::{RetainedCommand, RetainedReply};
use spanmq_state::{Command, Opaque, Reply};
use utoipa::ToSchema;

use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::paging;
use crate::shared::Shared;

/// Messages after which a page ends; a part of the store is never divided, so there may be more.
const PAGE_MESSAGES: usize = 1_000;

/// A retained message as it is stored.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupMessage {
    /// Its topic.
    topic: String,
    /// Milliseconds since 1970, when it ends; absent = never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expiry_at_ms: Option<u64>,
    /// Its stored form with all properties, as base64. Never in the audit log.
    secret_message: String,
}

/// Where to go on.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MessagesRequest {
    /// From the page before; absent for the first one.
    #[serde(default)]
    cursor: Option<String>,
}

/// A part of the retained messages.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct MessagesPage {
    /// Those of this part.
    retained: Vec<BackupMessage>,
    /// Absent at the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

pub(super) async fn export(
    shared: web::Data<Shared>,
    body: Body<MessagesRequest>,
) -> ApiResult<HttpResponse> {
    let cursor = paging::decode::<1>(body.0.cursor.as_deref())?;
    let cursor = cursor.and_then(|[shard]| shard.parse().ok()).unwrap_or(0);
    let (found, next) = shared.node.get(|state| state.retained().page("#", cursor, PAGE_MESSAGES));
    let row =
        |(topic, kept): &(spanmq_topic::TopicName, spanmq_state::RetainedMessage)| BackupMessage {
            topic: topic.as_str().to_owned(),
            expiry_at_ms: kept.expiry_at_ms,
            secret_message: STANDARD.encode(&kept.message.0),
        };
    let retained = found.iter().map(row).collect();
    let cursor = next.map(|shard| paging::encode(&[&shard.to_string()]));
    let page = MessagesPage { retained, cursor };
    Ok(HttpResponse::Ok().insert_header(("cache-control", "no-store")).json(page))
}

/// The commands that bring messages back.
///
/// # Errors
/// 400 for what is no message of this version.
pub(super) fn commands(messages: Vec<BackupMessage>) -> ApiResult<Vec<Command>> {
    let command = |(index, message): (usize, BackupMessage)| {
        let refuse = || ApiError::bad_request(format!("retained[{index}]: this is no message"));
        let bytes = STANDARD.decode(&message.secret_message).map_err(|_| refuse())?;
        let (now, fresh) = (spanmq_clock::Instant::now(), std::time::Duration::ZERO);
        let read = decode_message(&bytes, now, fresh).map_err(|_| refuse())?;
        if read.topic.as_str() != message.topic {
            return Err(refuse());
        }
        Ok(Command::Retained(RetainedCommand::Set {
            topic: message.topic.into(),
            message: Opaque::new(bytes),
            expiry_at_ms: message.expiry_at_ms,
        }))
    };
    messages.into_iter().enumerate().map(command).collect()
}

/// # Errors
/// 409 when the caps of the cluster did not let all of them in.
pub(super) fn all_kept(replies: &[Reply]) -> ApiResult<()> {
    let left_out = replies
        .iter()
        .filter(|reply| {
            matches!(reply, Reply::Retained(reply) if !matches!(reply, RetainedReply::Done { .. }))
        })
        .count();
    if left_out == 0 {
        return Ok(());
    }
    let message = format!(
        "{left_out} retained messages were left out: the store is full. Raise \
         retainer.backend.max_retained_messages, max_retained_bytes or max_payload_size, and restore \
         again"
    );
    Err(ApiError::new(409, "CONFLICT", message))
}
