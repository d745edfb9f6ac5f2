//! `local_prefix` and `remote_prefix`: translates topic names between the two sides of a link.

use std::borrow::Cow;

use spanmq_topic::{TopicFilter, check_name, intersect};

use super::fields::Fields;
use super::{TopicList, ValidationError};

const PREFIX_BYTES_MAX: usize = 1_024;

/// A link's topic prefixes. Topic `T` in the link's filters is `local + T` in this cluster and
/// `remote + T` at the remote. Each prefix is empty or ends with `/`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Prefixes {
    pub local: String,
    pub remote: String,
}

impl Prefixes {
    pub fn is_empty(&self) -> bool {
        self.local.is_empty() && self.remote.is_empty()
    }

    /// Translates a local topic to its remote name, if it has the local prefix and the rest matches
    /// `within`.
    pub fn outward<'t>(&self, topic: &'t str, within: Option<&TopicList>) -> Option<Cow<'t, str>> {
        rename(topic, &self.local, &self.remote, within)
    }

    /// Translates a remote topic to its local name, if it has the remote prefix and the rest
    /// matches `within`.
    pub fn inward<'t>(&self, topic: &'t str, within: Option<&TopicList>) -> Option<Cow<'t, str>> {
        rename(topic, &self.remote, &self.local, within)
    }

    /// Returns the filters with the local prefix prepended.
    pub fn here(&self, filters: &TopicList) -> Vec<TopicFilter> {
        filters.iter().filter_map(|filter| joined(&self.local, filter)).collect()
    }

    /// Returns the filters with the remote prefix prepended.
    pub fn there(&self, filters: &TopicList) -> Vec<TopicFilter> {
        filters.iter().filter_map(|filter| joined(&self.remote, filter)).collect()
    }

    /// Returns the filters to request from the remote for a local subscription: its intersection
    /// with `topics`, translated to the remote prefix.
    pub fn requested_filters(&self, topics: &TopicList, subscription: &str) -> Vec<TopicFilter> {
        if self.is_empty() {
            return topics.intersections(subscription);
        }
        let Some(rest) = below(&self.local, subscription) else { return Vec::new() };
        let mut common = topics.intersections(&rest);
        if !self.local.is_empty() && rest.starts_with(['+', '#']) {
            // Also intersect with the link's filters that begin with `$`: after the local prefix,
            // `$SYS` is no longer the first level, so the subscription's wildcard matches it.
            let reserved = topics.iter().filter(|filter| filter.starts_with('$'));
            common.extend(reserved.filter_map(|filter| {
                let both = intersect(subscription, &joined(&self.local, filter)?)?;
                TopicFilter::new(both.strip_prefix(&self.local)?).ok()
            }));
        }
        common.iter().filter_map(|filter| joined(&self.remote, filter)).collect()
    }

    /// Translates a filter that the remote wants into the corresponding local filter.
    pub fn to_local_filter(&self, filter: &str) -> Option<TopicFilter> {
        joined(&self.local, &below(&self.remote, filter)?)
    }

    /// Translates a local filter into the corresponding filter at the remote.
    pub fn to_remote_filter(&self, filter: &str) -> Option<TopicFilter> {
        joined(&self.remote, &below(&self.local, filter)?)
    }

    pub(super) fn read(fields: &mut Fields<'_, '_>, is_mqtt: bool) -> Self {
        // An MQTT link's remote prefix may begin with `$`, as cloud brokers use topics like
        // `$aws/`.
        Self {
            local: read(fields, "local_prefix", false),
            remote: read(fields, "remote_prefix", is_mqtt),
        }
    }
}

fn read(fields: &mut Fields<'_, '_>, name: &'static str, may_be_reserved: bool) -> String {
    let Some(prefix) = fields.text_not_empty(name) else { return String::new() };
    let is_special =
        ["$LINK/", "$share/", "$queue/"].iter().any(|special| prefix.starts_with(special));
    let advice = if prefix.len() > PREFIX_BYTES_MAX || check_name(&prefix).is_err() {
        "Use up to 1,024 bytes of topic levels without wildcards, such as plant-17/."
    } else if !prefix.ends_with('/') {
        "A prefix consists of whole topic levels: end it with /."
    } else if is_special || (prefix.starts_with('$') && !may_be_reserved) {
        "These topics are reserved: use a prefix that does not begin with $."
    } else {
        return prefix;
    };
    fields.fail(name, ValidationError::advised("invalid_prefix", advice));
    String::new()
}

fn rename<'t>(
    topic: &'t str,
    from: &str,
    to: &str,
    within: Option<&TopicList>,
) -> Option<Cow<'t, str>> {
    let rest = topic.strip_prefix(from).filter(|rest| !rest.is_empty())?;
    if within.is_some_and(|filters| !filters.matches(rest)) {
        return None;
    }
    let fits = to.len() + rest.len() <= usize::from(u16::MAX);
    fits.then(|| if to.is_empty() { rest.into() } else { [to, rest].concat().into() })
}

fn joined(prefix: &str, filter: &str) -> Option<TopicFilter> {
    TopicFilter::new([prefix, filter].concat()).ok()
}

/// Returns the intersection of `filter` with the topics under `prefix`, with the prefix removed.
fn below(prefix: &str, filter: &str) -> Option<String> {
    if prefix.is_empty() {
        return Some(filter.to_owned());
    }
    let under = intersect(filter, &format!("{prefix}#"))?;
    under.strip_prefix(prefix).filter(|rest| !rest.is_empty()).map(str::to_owned)
}
