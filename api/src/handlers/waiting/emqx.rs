//! The parameters and the response of EMQX's `mqueue_messages` and `inflight_messages`.

use spanmq_api_model::{
    PayloadFormat, SessionMessage, SessionMessages, SessionMessagesMeta, SessionMessagesQuery,
};
use spanmq_link_protocol::config::ByteSize;
use spanmq_session::MessageId;

use super::rows;
use crate::error::{ApiError, ApiResult};
use crate::paging::limit_of;
use crate::question::waiting::source::{Excerpt, Found};
use crate::question::waiting::{PAGE_PAYLOAD_BYTES, PageLimits};
use crate::time::now_ms;

/// The position before the first message.
const NO_POSITION: &str = "none";
/// Payloads are shown whole, so a larger one cannot be fetched from another node.
const PAYLOAD_BYTES_MAX: usize = 8 << 20;

/// Returns the sequence number after which the page begins, and the page's limits.
pub(super) fn parse(query: &SessionMessagesQuery) -> ApiResult<(Option<u64>, PageLimits)> {
    let position = query.position.as_deref().filter(|it| !["", NO_POSITION].contains(it));
    let after = position.map(str::parse::<u64>).transpose().map_err(|_| {
        ApiError::bad_request("position: pass meta.position of the previous page, or none")
    })?;
    let size = ByteSize::parse(query.max_payload_bytes.as_deref().unwrap_or("1MB"));
    let bytes = size.map(|it| it.as_bytes()).filter(|bytes| *bytes > 0).ok_or_else(|| {
        ApiError::bad_request("max_payload_bytes: use a size above 0, such as 500KB")
    })?;
    let payload_bytes_each = match query.payload.unwrap_or_default() {
        PayloadFormat::None => 0,
        PayloadFormat::Base64 | PayloadFormat::Plain => PAYLOAD_BYTES_MAX,
        PayloadFormat::Auto => {
            return Err(ApiError::bad_request("payload: use none, base64 or plain"));
        }
    };
    let payload_bytes = bytes.min(PAGE_PAYLOAD_BYTES as u64) as usize;
    Ok((after, PageLimits { messages: limit_of(query.limit)?, payload_bytes_each, payload_bytes }))
}

/// An empty page repeats the position, so that a later request gets the messages that have come since.
pub(super) fn page(
    excerpt: Excerpt,
    after: Option<u64>,
    format: PayloadFormat,
) -> ApiResult<SessionMessages> {
    let text = |seq: Option<u64>| seq.map_or_else(|| NO_POSITION.to_owned(), |it| it.to_string());
    let position = text(excerpt.rows.last().map(|row| row.bookmark.0).or(after));
    let meta = SessionMessagesMeta { start: text(excerpt.oldest), position, count: excerpt.count };
    let messages = excerpt.rows.into_iter().filter_map(|row| row.message);
    let data = messages.map(|message| view(message, format)).collect::<ApiResult<_>>()?;
    Ok(SessionMessages { data, meta })
}

fn view(message: Found, format: PayloadFormat) -> ApiResult<SessionMessage> {
    if format != PayloadFormat::None && message.payload_bytes > PAYLOAD_BYTES_MAX {
        return Err(ApiError::bad_request(
            "payload: a message is larger than 8 MB; use none, or /clients/{clientid}/queue for \
             the beginning of each payload",
        ));
    }
    let received_ms = now_ms().saturating_sub(message.age_ms);
    Ok(SessionMessage {
        payload: rows::payload(&message, format)?.map(|(payload, _)| payload),
        msgid: MessageId(message.id).to_string().to_ascii_uppercase(),
        topic: message.topic,
        qos: message.qos,
        publish_at: message.published_ms,
        from_clientid: message.from,
        from_username: message.username.unwrap_or_else(|| "undefined".to_owned()),
        inserted_at: (u128::from(received_ms) * 1_000_000).to_string(),
        mqueue_priority: (!message.is_in_flight).then_some(0),
    })
}
