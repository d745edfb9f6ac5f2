//! What happens to a forwarded message that arrives (W-40…W-44, K4, K5).
//!
//! Decides delivered or dropped, and with which reason code. Leaves the delivery, and recording
//! the id once the delivery is durable, to the shell.

#[cfg(test)]
mod tests;

use crate::binding::{ClientIdentity, InboundRule, Principal, may_speak};
use crate::config::TopicList;
use crate::dedup::DedupWindow;
use crate::message::{MessageError, MessageRecord, Received};
use crate::topics::may_cross;
use crate::upstream::code;

/// The link named in the topic of the carrier.
#[derive(Debug, Clone, Copy)]
pub struct InboundLink<'a> {
    pub enabled: bool,
    pub topics: &'a TopicList,
    pub remote_prefix: &'a str,
    pub rule: &'a InboundRule,
    pub holder: Option<&'a Principal>,
}

/// A message that is not delivered: acknowledge with this code and count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dropped {
    pub code: u8,
    pub why: DropCause,
}

#[derive(Debug, Clone, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum DropCause {
    /// No link has this name.
    UnknownLink,
    /// Another client speaks for this name.
    IdentityMismatch,
    LinkDisabled,
    BadPayload(MessageError),
    /// The topic is no topic name, or one that never crosses a link.
    BadTopic,
    /// The link's topics do not want it.
    Filtered,
    Duplicate,
    /// It has been in this cluster before, or would return to one that it has passed.
    Looped,
}

/// PUBACK code after a delivery (W-24).
pub const fn delivered_code(found_subscriber: bool) -> u8 {
    if found_subscriber { code::SUCCESS } else { code::NO_MATCHING_SUBSCRIBERS }
}

/// Checks who speaks before anything of the payload is decoded: `Err` is the final answer.
///
/// # Errors
/// The drop for an unknown or disabled link, or for a client that may not speak for the name.
pub fn admit<'a>(
    link: Option<InboundLink<'a>>,
    client: &ClientIdentity,
) -> Result<InboundLink<'a>, Dropped> {
    let refused = |code, why| Err(Dropped { code, why });
    let Some(link) = link else {
        return refused(code::NOT_AUTHORIZED, DropCause::UnknownLink);
    };
    if !may_speak(client, link.rule, link.holder) {
        return refused(code::NOT_AUTHORIZED, DropCause::IdentityMismatch);
    }
    if !link.enabled {
        return refused(code::NO_MATCHING_SUBSCRIBERS, DropCause::LinkDisabled);
    }
    Ok(link)
}

/// Decides about the decoded message of an admitted client. One to deliver goes to local subscribers
/// only, marked with its origin (W-42), and is acknowledged with [`delivered_code`] when that is as
/// durable as the delivery of any publish. `seen`: none for a message that cannot come twice.
///
/// # Errors
/// The drop for whatever else it is.
pub fn decide(
    link: InboundLink<'_>,
    decoded: Result<Received<MessageRecord>, MessageError>,
    seen: Option<&DedupWindow>,
) -> Result<MessageRecord, Dropped> {
    let ignored = |why| Err(Dropped { code: code::NO_MATCHING_SUBSCRIBERS, why });
    let record = match decoded {
        Ok(received) => received.message,
        Err(error) => return ignored(DropCause::BadPayload(error)),
    };
    if spanmq_topic::check_name(&record.topic).is_err() || !may_cross(&record.topic) {
        return ignored(DropCause::BadTopic);
    }
    if !record.topic.strip_prefix(link.remote_prefix).is_some_and(|rest| link.topics.matches(rest))
    {
        return ignored(DropCause::Filtered);
    }
    if seen.is_some_and(|seen| seen.contains(&record.id)) {
        return Err(Dropped { code: code::SUCCESS, why: DropCause::Duplicate });
    }
    Ok(record)
}
