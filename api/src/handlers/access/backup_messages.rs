//! Backup and restore of retained messages. They are exported in pages, because they may total a
//! gigabyte.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use spanmq_session::codec::decode_message;
use spanmq_state::command::{RetainedCommand, RetainedReply};
use spanmq_state::{Command, Opaque, Reply, Retained, RetainedMessage, Stamp};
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
    /// When it was written, in milliseconds since 1970. If absent, the time in the message counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    written_ms: Option<u64>,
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
        written_ms: Some(date_ms(kept.stamp)).filter(|it| *it > 0),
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

fn date_ms(stamp: Stamp) -> u64 {
    stamp.shared_date_ms(spanmq_clock::corrected_ms(stamp.at_ms), None)
}

/// What a restore does with its retained messages.
#[derive(Default)]
pub(super) struct MessagePlan {
    pub(super) commands: Vec<Command>,
    /// The number of topics that keep a later value or deletion.
    pub(super) newer: usize,
}

/// Plans the restore of `messages` with their dates. With `overwrite`, each that differs from its topic's
/// last write becomes a new one.
///
/// # Errors
/// 400 if this version cannot decode a message, or if its topic does not match.
pub(super) fn plan(
    stored: &Retained,
    messages: Vec<BackupMessage>,
    overwrite: bool,
) -> ApiResult<MessagePlan> {
    let (mut plan, now_ms) = (MessagePlan::default(), spanmq_clock::expiry_clock_ms());
    let decode =
        |bytes: &[u8]| decode_message(bytes, spanmq_clock::Instant::now(), Duration::ZERO).ok();
    for (index, saved) in messages.into_iter().enumerate() {
        let refuse = || ApiError::bad_request(format!("retained[{index}]: not a valid message"));
        let bytes = STANDARD.decode(&saved.secret_message).map_err(|_| refuse())?;
        let message =
            decode(&bytes).filter(|it| it.topic.as_str() == saved.topic).ok_or_else(refuse)?;
        let (seen, mut link) = (stored.stamp(&saved.topic), message.origin.link());
        // A date in the future would hold off the topic's next writes.
        let mut at_ms = saved.written_ms.unwrap_or(message.timestamp_ms).min(now_ms);
        if let Some(later) = seen.filter(|it| date_ms(*it) >= at_ms) {
            let present = stored.get(&saved.topic).and_then(|it| decode(&it.message.read()));
            if present.is_some_and(|it| it.payload == message.payload) {
                continue;
            } else if !overwrite {
                plan.newer += 1;
                continue;
            }
            (at_ms, link) =
                (now_ms.max(if later.came_over(None) { later.at_ms + 1 } else { 0 }), None);
        }
        plan.commands.push(Command::Retained(RetainedCommand::Replace {
            topic: saved.topic.into(),
            expiry_at_ms: saved.expiry_at_ms,
            stamp: Stamp::new(at_ms, link.map(|it| &**it), &message.from, &message.payload),
            message: Some(Opaque::new(bytes)),
            is_will: message.id.is_will(),
            seen,
        }));
    }
    Ok(plan)
}

/// Checks that the replicated state had room for every restored retained message. Returns the number of
/// topics that were written meanwhile.
///
/// # Errors
/// 409 if the cluster's limits on retained messages rejected some of the messages.
pub(super) fn all_kept(replies: &[Reply]) -> ApiResult<usize> {
    let is_newer = |it: &&Reply| matches!(it, Reply::Retained(RetainedReply::Superseded));
    let left_out = replies
        .iter()
        .filter(|reply| {
            matches!(reply, Reply::Retained(reply) if !matches!(reply, RetainedReply::Done { .. } | RetainedReply::Superseded))
        })
        .count();
    if left_out == 0 {
        return Ok(replies.iter().filter(is_newer).count());
    }
    let message = format!(
        "{left_out} retained messages were skipped: the store is full. Raise \
         retainer.backend.max_retained_messages, max_retained_bytes or max_payload_size, and restore \
         again"
    );
    Err(ApiError::new(409, "CONFLICT", message))
}
