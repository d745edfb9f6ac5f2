//! Checks a link's `topics` and `send` against the rule for `$` topics, and what `send` needs on a
//! cluster link.

use serde_json::{Value, json};

use super::fields::Fields;
use super::{LinkConfig, ValidationError};
use crate::topics::{Direction, may_cross};

/// Moves the filters that nothing can arrive for from `topics` to `ignored_topics`, so that the link
/// neither asks for them nor compares their retained messages.
pub(super) fn set_aside(link: &mut LinkConfig) {
    let local = &link.prefixes.local;
    link.ignored_topics = link.topics.take(|it| !may_arrive(local, it));
}

fn may_arrive(local_prefix: &str, filter: &str) -> bool {
    may_cross(&[local_prefix, filter].concat(), Direction::In)
}

/// Refuses filters for topics that cannot cross, except those of `topics` that `is_tolerated` selects.
pub(super) fn check(
    fields: &mut Fields<'_, '_>,
    link: &LinkConfig,
    is_tolerated: impl Fn(&str) -> bool,
) {
    let received = link.ignored_topics.iter().find(|it| !is_tolerated(it)).cloned();
    let sent = link.send_filters().filter(|_| link.sink.is_none());
    let mut sent = sent.into_iter().flat_map(|send| link.prefixes.here(send));
    let sent = sent.find(|it| !may_cross(it, Direction::Out));
    for (name, filter) in [("topics", received), ("send", sent)] {
        if let Some(filter) = filter {
            fields.fail(name, ValidationError::advised("reserved_topic", &advice(link, &filter)));
        }
    }
    if link.send_limit.is_some() && link.inbound.is_empty() {
        let advice = "Set inbound.username or inbound.cert_cn to the login of the other cluster's link, so that send also limits the retained messages that it reads. Set protocol = mqtt instead if the remote is an ordinary broker.";
        fields.fail("send", ValidationError::advised("requires_inbound", advice));
    }
}

/// What to do about a filter for topics that cannot cross.
pub(super) fn advice(link: &LinkConfig, filter: &str) -> String {
    match filter.strip_prefix('$').and_then(|rest| rest.split_once('/')) {
        Some(("SYS", _)) => {
            format!("Remove {filter}: topics under $SYS/brokers/ stay in their cluster.")
        }
        _ if link.is_cluster_link() => format!(
            "Remove {filter}: topics that begin with $ do not cross a link, except those under $SYS/. Publish under a name without $."
        ),
        Some((level, rest)) => format!(
            "Topics that begin with $ do not cross a link under that name. Write {filter} as {rest}, with remote_prefix = \"${level}/\" and local_prefix = \"{level}/\"."
        ),
        None => {
            format!("Set local_prefix, so that {filter} does not begin with $ in this cluster.")
        }
    }
}

/// Removes from the `topics` of a link's JSON the filters that nothing can arrive for, and returns them.
/// A backup can have such filters, and a new link must not.
pub fn remove_ignored_topics(link: &mut Value) -> Vec<String> {
    let local = link["local_prefix"].as_str().unwrap_or_default().to_owned();
    let mut topics: Vec<String> =
        serde_json::from_value(link["topics"].clone()).unwrap_or_default();
    let removed = Vec::from_iter(topics.extract_if(.., |it| !may_arrive(&local, it)));
    if !removed.is_empty() {
        link["topics"] = json!(topics);
    }
    removed
}
