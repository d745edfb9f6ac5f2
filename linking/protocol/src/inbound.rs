//! Checks a forwarded message that arrives from a remote (W-40…W-44, K4, K5).
//!
//! Decides whether it is delivered or dropped, and with which reason code. The caller delivers it,
//! and records its ID for deduplication once the delivery is durable.

#[cfg(test)]
mod tests;

use spanmq_reason_code::ReasonCode;

use crate::binding::{ClientIdentity, InboundRule, Principal, may_act_as};
use crate::config::{Prefixes, TopicList};
use crate::dedup::DedupWindow;
use crate::message::{MessageError, MessageRecord, Received};
use crate::topics::{Direction, may_cross};

/// The settings of the link that the incoming PUBLISH names in its topic.
#[derive(Debug, Clone, Copy)]
pub struct InboundLink<'a> {
    pub enabled: bool,
    pub topics: &'a TopicList,
    pub prefixes: &'a Prefixes,
    pub rule: &'a InboundRule,
    pub holder: Option<&'a Principal>,
}

/// A dropped message: the reason code to acknowledge it with, and the cause to count. For
/// [`DropCause::LinkDisabled`] the code is that of a DISCONNECT, so that the sender keeps the message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dropped {
    pub code: ReasonCode,
    pub why: DropCause,
}

#[derive(Debug, Clone, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum DropCause {
    /// No link has this name.
    UnknownLink,
    /// The client is not authorized to act as this link's remote.
    IdentityMismatch,
    LinkDisabled,
    BadPayload(MessageError),
    /// The topic is invalid, or is a `$` topic that never crosses a link.
    BadTopic,
    /// The topic matches none of the link's `topics` filters.
    Filtered,
    Duplicate,
    /// The message has been in this cluster before, or would return to one that it has passed.
    Looped,
}

/// PUBACK code after a delivery (W-24).
pub const fn delivered_code(found_subscriber: bool) -> ReasonCode {
    if found_subscriber { ReasonCode::SUCCESS } else { ReasonCode::NO_MATCHING_SUBSCRIBERS }
}

/// Authorizes the client before the payload is decoded. On `Err`, the message is dropped unread.
///
/// # Errors
/// The link is unknown or disabled, or the client may not act as its remote.
pub fn admit<'a>(
    link: Option<InboundLink<'a>>,
    client: &ClientIdentity,
) -> Result<InboundLink<'a>, Dropped> {
    let refused = |code, why| Err(Dropped { code, why });
    let Some(link) = link else {
        return refused(ReasonCode::NOT_AUTHORIZED, DropCause::UnknownLink);
    };
    if !may_act_as(client, link.rule, link.holder) {
        return refused(ReasonCode::NOT_AUTHORIZED, DropCause::IdentityMismatch);
    }
    if !link.enabled {
        return refused(ReasonCode::SERVER_BUSY, DropCause::LinkDisabled);
    }
    Ok(link)
}

/// Decides whether to deliver the decoded message of an authorized client. An accepted message goes
/// to local subscribers only, marked with its origin (W-42), and is acknowledged with
/// [`delivered_code`] once it is as durable as any other publish. `seen` is `None` for a message
/// that cannot be a duplicate.
///
/// # Errors
/// The message is malformed, has an invalid or filtered topic, or is a duplicate.
pub fn decide(
    link: InboundLink<'_>,
    decoded: Result<Received<MessageRecord>, MessageError>,
    seen: Option<&DedupWindow>,
) -> Result<MessageRecord, Dropped> {
    let ignored = |why| Err(Dropped { code: ReasonCode::NO_MATCHING_SUBSCRIBERS, why });
    let record = match decoded {
        Ok(received) => received.message,
        Err(error) => return ignored(DropCause::BadPayload(error)),
    };
    let Prefixes { local, remote } = link.prefixes;
    let rest = record.topic.strip_prefix(remote);
    // The start of the local name decides whether it may cross.
    let start = if local.is_empty() { rest.unwrap_or_default() } else { local };
    if spanmq_topic::check_name(&record.topic).is_err() || !may_cross(start, Direction::In) {
        return ignored(DropCause::BadTopic);
    }
    if !rest.is_some_and(|rest| link.topics.matches(rest)) {
        return ignored(DropCause::Filtered);
    }
    if seen.is_some_and(|seen| seen.contains(&record.id)) {
        return Err(Dropped { code: ReasonCode::SUCCESS, why: DropCause::Duplicate });
    }
    Ok(record)
}
