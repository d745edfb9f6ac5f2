//! `local_prefix` and `remote_prefix`: what a topic is called on each side of a link.

use std::borrow::Cow;

use spanmq_topic::{TopicFilter, check_name, intersect};

use super::fields::Fields;
use super::{TopicList, ValidationError};

const PREFIX_BYTES_MAX: usize = 1_024;

/// Topic `T` of a link's filters is `local + T` here and `remote + T` there. Each prefix is empty or
/// ends with `/`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Prefixes {
    pub local: String,
    pub remote: String,
}

impl Prefixes {
    pub fn is_empty(&self) -> bool {
        self.local.is_empty() && self.remote.is_empty()
    }

    /// The remote name of a local topic, if it is under the prefix and `within` the filters.
    pub fn outward<'t>(&self, topic: &'t str, within: Option<&TopicList>) -> Option<Cow<'t, str>> {
        rename(topic, &self.local, &self.remote, within)
    }

    /// The local name of a remote topic, on the same conditions.
    pub fn inward<'t>(&self, topic: &'t str, within: Option<&TopicList>) -> Option<Cow<'t, str>> {
        rename(topic, &self.remote, &self.local, within)
    }

    /// The filters as this cluster spells them.
    pub fn here(&self, filters: &TopicList) -> Vec<TopicFilter> {
        filters.iter().filter_map(|filter| joined(&self.local, filter)).collect()
    }

    /// The filters as the remote spells them.
    pub fn there(&self, filters: &TopicList) -> Vec<TopicFilter> {
        filters.iter().filter_map(|filter| joined(&self.remote, filter)).collect()
    }

    /// What to ask the remote for, so that a local subscription gets its share of `topics`.
    pub fn asked(&self, topics: &TopicList, subscription: &str) -> Vec<TopicFilter> {
        if self.is_empty() {
            return topics.intersections(subscription);
        }
        let Some(rest) = below(&self.local, subscription) else { return Vec::new() };
        let mut common = topics.intersections(&rest);
        if !self.local.is_empty() && rest.starts_with(['+', '#']) {
            // Behind a prefix, `$SYS` is a level like any other, which wildcards match.
            let reserved = topics.iter().filter(|filter| filter.starts_with('$'));
            common.extend(reserved.filter_map(|filter| {
                let both = intersect(subscription, &joined(&self.local, filter)?)?;
                TopicFilter::new(both.strip_prefix(&self.local)?).ok()
            }));
        }
        common.iter().filter_map(|filter| joined(&self.remote, filter)).collect()
    }

    /// The local filter that feeds a filter of the remote.
    pub fn feeding(&self, filter: &str) -> Option<TopicFilter> {
        joined(&self.local, &below(&self.remote, filter)?)
    }

    pub(super) fn read(fields: &mut Fields<'_, '_>, is_mqtt: bool) -> Self {
        // Clouds keep their own topics under `$`.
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

/// The part of a filter that lies under a prefix, without the prefix.
fn below(prefix: &str, filter: &str) -> Option<String> {
    if prefix.is_empty() {
        return Some(filter.to_owned());
    }
    let under = intersect(filter, &format!("{prefix}#"))?;
    under.strip_prefix(prefix).filter(|rest| !rest.is_empty()).map(str::to_owned)
}
