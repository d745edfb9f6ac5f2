//! Transforms a message as it leaves or enters the cluster over any kind of link: translates its
//! topic prefix, and prevents loops with its trail, the list of clusters that it has passed.
//!
//! *Invariant*: a cluster link without prefixes does not modify a message published in this
//! cluster.

mod table;
#[cfg(test)]
mod tests;
mod trail;
mod transit;

pub use table::Crossings;
pub use trail::{CLUSTERS_MAX, Trail, VIA, signature};
pub use transit::TransitDemand;

use std::borrow::Cow;

use spanmq_topic::{TopicFilter, intersections};

use crate::config::LinkConfig;
use crate::inbound::DropCause;
use crate::message::MessageRecord;
use crate::topics::{Direction, may_cross};

/// The user property that marks a retained message which a site had before its link. The hub
/// removes it.
pub const INITIAL_PROPERTY: &str = "spanmq-initial";

/// Prepares a message for sending over `link`. `came_over` is the name of the transit link on which
/// it arrived, if any, and `own` is this cluster's [`signature`].
///
/// # Errors
/// The reason why the message must not be sent.
pub fn leave<'r>(
    link: &LinkConfig,
    record: &'r MessageRecord,
    came_over: Option<&str>,
    own: &str,
) -> Result<Cow<'r, MessageRecord>, DropCause> {
    if link.sink.is_some() {
        // Return the message unchanged: a sink never sends messages back, so it needs no loop
        // detection.
        return Ok(Cow::Borrowed(record));
    }
    if !link.may_send(&record.topic) {
        return Err(DropCause::Filtered);
    }
    let trail = Trail::of(record);
    let signs = trail.is_some() || came_over.is_some() || link.mqtt.is_some();
    if !signs && link.prefixes.is_empty() {
        return Ok(Cow::Borrowed(record));
    }
    let topic = link.prefixes.outward(&record.topic, None);
    let topic = topic.filter(|_| came_over != Some(&link.name)).ok_or(DropCause::Filtered)?;
    let mut trail = trail.unwrap_or_default();
    let last = trail.clusters.last().map(|last| trail::name_in(last));
    let unsigned = came_over.filter(|link| last != Some(link));
    trail.clusters.extend(unsigned.map(str::to_owned));
    // Drop the message as a loop if it has passed too many clusters, or the remote itself. MQTT
    // links skip the second check, because their name need not be the remote cluster's name.
    if trail.clusters.len() >= CLUSTERS_MAX
        || (link.mqtt.is_none() && trail.clusters.contains(&link.name))
    {
        return Err(DropCause::Looped);
    }
    trail.clusters.extend(signs.then(|| own.to_owned()));
    let is_initial = || record.properties.user_properties.iter().any(|it| it.0 == INITIAL_PROPERTY);
    let is_dated = record.retain && (sends_synced(link, &record.topic) || is_initial());
    trail.written_ms = u64::try_from(record.timestamp_ms).ok().filter(|_| is_dated);

    let mut record = MessageRecord { topic: topic.into(), ..record.clone() };
    if let Some(reply) = &mut record.properties.response_topic
        && let Some(there) = link.prefixes.outward(reply, Some(&link.topics))
    {
        *reply = there.into_owned();
    }
    trail.put_on(&mut record);
    Ok(Cow::Owned(record))
}

/// Checks a message received over `link`, and translates its topic and response topic to the local
/// prefix.
///
/// # Errors
/// The reason why the message must be dropped.
pub fn enter(link: &LinkConfig, record: &mut MessageRecord, own: &str) -> Result<(), DropCause> {
    let trail = Trail::of(record);
    if trail.as_ref().is_some_and(|trail| trail.has_passed(own)) {
        return Err(DropCause::Looped);
    }
    let topic =
        link.prefixes.inward(&record.topic, Some(&link.topics)).ok_or(DropCause::Filtered)?;
    if spanmq_topic::check_name(&topic).is_err() || !may_cross(&topic, Direction::In) {
        return Err(DropCause::BadTopic);
    }
    if link.prefixes.is_empty() {
        return Ok(());
    }
    record.topic = topic.into();
    if let Some(reply) = &mut record.properties.response_topic
        && let Some(here) = link.prefixes.inward(reply, link.send())
    {
        *reply = here.into_owned();
    }
    trail.unwrap_or_default().put_on(record);
    Ok(())
}

/// Whether an MQTT link keeps the remote's retained message of a local topic up to date.
pub fn sends_synced(link: &LinkConfig, topic: &str) -> bool {
    link.syncs_retained() && link.mqtt.as_ref().is_some_and(|it| it.retain) && sends(link, topic)
}

/// Whether an MQTT link sends the messages of a local topic.
pub(crate) fn sends(link: &LinkConfig, topic: &str) -> bool {
    link.mqtt.is_some() && link.may_send(topic)
}

/// Whether a topic, given by its local name, is among those that the link receives from the remote.
pub fn receives(link: &LinkConfig, topic: &str) -> bool {
    may_cross(topic, Direction::In)
        && topic.strip_prefix(&link.prefixes.local).is_some_and(|rest| link.topics.matches(rest))
}

/// Whether a buffered message of a cluster link with `send` may still leave. `there` is its topic at
/// the remote. If it was stored under another remote prefix, its local topic is unknown, and it may not.
pub fn may_still_leave(link: &LinkConfig, there: &str) -> bool {
    link.prefixes.inward(there, None).is_some_and(|topic| link.may_send(&topic))
}

/// The local filters of the messages that a cluster link sends for a route of its remote.
pub fn sent_for_route(link: &LinkConfig, route: &str) -> Vec<TopicFilter> {
    let asked = link.prefixes.to_local_filter(route).filter(|it| may_cross(it, Direction::Out));
    match (asked, link.local_send_limit()) {
        (Some(asked), Some(limit)) => intersections(&asked, &limit),
        (asked, _) => Vec::from_iter(asked),
    }
}

/// Whether a route of a cluster link's remote asks for topics that may not leave.
pub fn asks_for_more(link: &LinkConfig, route: &str) -> bool {
    link.prefixes.to_local_filter(route).is_some_and(|asked| {
        let rest = asked.strip_prefix(&link.prefixes.local).unwrap_or_default();
        !may_cross(&asked, Direction::Out)
            || link.send_limit.as_ref().is_some_and(|send| !send.covers(rest))
    })
}
