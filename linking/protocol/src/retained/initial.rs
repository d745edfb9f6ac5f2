//! A new site's *initial values*: the retained messages that it had before it accepted its
//! invitation (decision 49). The site may not read its topics at the hub, so it sends them all, and
//! the hub decides.

use spanmq_topic::TopicFilter;

use crate::config::LinkConfig;
use crate::crossing::INITIAL_PROPERTY;
use crate::message::MessageRecord;

/// CONNACK user property with which a hub announces that it understands [`INITIAL_PROPERTY`].
pub const OFFER: (&str, &str) = (INITIAL_PROPERTY, "1");
/// The values of the replicated setting [`key`]. Accepting an invitation sets the first.
pub const PENDING: &str = "pending";
pub const SENT: &str = "sent";

/// The key of the setting that says whether a site has sent its initial values.
pub fn key(link: &LinkConfig) -> String {
    format!("links.initial/{}/{}", link.name, link.clientid)
}

/// The local filters whose messages an MQTT link sends with their retain flag.
pub fn filters(link: &LinkConfig) -> Vec<TopicFilter> {
    let retaining = link.mqtt.iter().filter(|mqtt| mqtt.retain);
    retaining.flat_map(|mqtt| link.prefixes.here(&mqtt.send)).collect()
}

pub fn mark(record: &mut MessageRecord) {
    record.properties.user_properties.push((INITIAL_PROPERTY.to_owned(), "1".to_owned()));
}

/// What a hub has for a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AtHub {
    Nothing,
    Value,
    /// A deletion, with its time in Unix milliseconds.
    Deleted(u64),
}

impl AtHub {
    /// Whether the hub publishes an initial value that was written at `written_ms`.
    pub fn wants(self, written_ms: Option<u64>) -> bool {
        match self {
            Self::Nothing => true,
            Self::Value => false,
            Self::Deleted(at_ms) => written_ms > Some(at_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_value_replaces_no_value_and_no_later_deletion() {
        assert!(AtHub::Nothing.wants(None) && AtHub::Deleted(4).wants(Some(5)));
        assert!(!AtHub::Value.wants(Some(u64::MAX)));
        assert!(!AtHub::Deleted(5).wants(Some(5)) && !AtHub::Deleted(5).wants(None));
    }
}
