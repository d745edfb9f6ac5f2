//! Backup and restore of retained messages. They are exported in pages, because they may total a
//! gigabyte.

use actix_web::{HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use spanmq_session::codec::decode_message;
use spanmq_state::command::{RetainedCommand, RetainedReply};
use spanmq_state::{Command, Opaque, Reply, Retained, RetainedMessage};
use spanmq_topic::TopicName;
use utoipa::ToSchema;

use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::handlers::retained::read_payloads;
use crate::paging;
use crate::shared::Shared;

/// Target number of messages per page. A page may be larger, because a shard of the store is never
/// split.
const PAGE_MESSAGES: usize = 1_000;
/// Target size of a page, for the same reason not a limit.
const PAGE_BYTES: usize = 4 << 20;

/// A retained message in stored form.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupMessage {
    /// The message's topic.
    topic: String,
    /// Expiry time in milliseconds since 1970. Absent if the message never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expiry_at_ms: Option<u64>,
    /// The stored message with all its properties, in Base64. It never appears in the audit log.
    secret_message: String,
}

/// Selects the page to export.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = MessagesRequest)] // The released name.
pub(crate) struct PageRequest {
    /// The `cursor` of the previous page. Omit it for the first page.
    #[serde(default)]
    pub(super) cursor: Option<String>,
}

/// One page of exported retained messages.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct MessagesPage {
    /// The messages of this page.
    retained: Vec<BackupMessage>,
    /// Cursor for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

pub(super) async fn export(
    shared: web::Data<Shared>,
    body: Body<PageRequest>,
) -> ApiResult<HttpResponse> {
    let cursor = paging::decode::<1>(body.0.cursor.as_deref())?;
    let cursor = cursor.and_then(|[shard]| shard.parse().ok()).unwrap_or(0);
    let (found, next) = shared.node.get(|state| page(state.retained(), cursor));
    let row = |(topic, kept): &(TopicName, RetainedMessage)| BackupMessage {
        topic: topic.as_str().to_owned(),
        expiry_at_ms: kept.ends_ms(spanmq_clock::shift_ms),
        secret_message: STANDARD.encode(kept.message.read()),
    };
    let retained = read_payloads(move || found.iter().map(row).collect()).await?;
    let cursor = next.map(|shard| paging::encode(&[&shard.to_string()]));
    let page = MessagesPage { retained, cursor };
    Ok(HttpResponse::Ok().insert_header(("cache-control", "no-store")).json(page))
}

/// The messages of the shards from `cursor` on that fill a page, and the next shard.
fn page(retained: &Retained, cursor: usize) -> (Vec<(TopicName, RetainedMessage)>, Option<usize>) {
    let (mut found, mut bytes, mut next) = (Vec::new(), 0, Some(cursor));
    while let Some(shard) = next.filter(|_| found.len() < PAGE_MESSAGES && bytes < PAGE_BYTES) {
        let (all, after) = retained.shard(shard);
        bytes += all.iter().map(|(_, it)| it.message.len()).sum::<usize>();
        found.extend(all);
        next = after;
    }
    (found, next)
}

/// The commands that restore `messages`.
///
/// # Errors
/// 400 if this version cannot decode a message, or if its topic does not match.
pub(super) fn commands(messages: Vec<BackupMessage>) -> ApiResult<Vec<Command>> {
    let command = |(index, message): (usize, BackupMessage)| {
        let refuse = || ApiError::bad_request(format!("retained[{index}]: not a valid message"));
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

/// Checks that the replicated state stored every restored retained message.
///
/// # Errors
/// 409 if the cluster's limits on retained messages rejected some of the messages.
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
        "{left_out} retained messages were skipped: the store is full. Raise \
         retainer.backend.max_retained_messages, max_retained_bytes or max_payload_size, and restore \
         again"
    );
    Err(ApiError::new(409, "CONFLICT", message))
}
