//! Reduces the wanted filters to the small set that the link subscribes to at the remote.

use spanmq_topic::{TopicFilter, intersect, is_subset, union};

use super::Filters;

/// Maximum length of a filter that the link subscribes to. A longer one is replaced by the link's
/// configured `topics` filter that covers it, which keeps the stored list of subscriptions small.
const FILTER_BYTES_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) filters: Filters,
    /// Whether broad filters from `topics` replace narrow ones that exceeded the subscription
    /// limit.
    pub(super) is_widened: bool,
}

/// Chooses the filters to subscribe to at the remote: they cover `wanted`, and stay within the
/// link's configured `topics`. Their number is at most `limit` or the number of `topics`, whichever
/// is larger.
pub(super) fn plan(
    wanted: &[TopicFilter],
    topics: &[TopicFilter],
    limit: usize,
    is_denied: impl Fn(&str) -> bool,
) -> Plan {
    // Replace a filter that is too long, or that the remote refused, with the configured `topics`
    // filter that covers it, which the remote may allow.
    let allowed = wanted.iter().filter_map(|filter| {
        match filter.len() > FILTER_BYTES_MAX || is_denied(filter) {
            true => topics.iter().find(|topic| is_subset(filter, topic) && !is_denied(topic)),
            false => Some(filter),
        }
    });
    let allowed: Vec<_> = allowed.cloned().collect();
    let mut filters = union(&allowed).effective;
    let mut is_widened = false;
    if filters.len() > limit {
        let share =
            |topic: &TopicFilter| filters.iter().filter(|filter| is_subset(filter, topic)).count();
        let wide = topics.iter().filter(|topic| topic.has_wildcard() && !is_denied(topic));
        let mut shares: Vec<_> =
            wide.map(|topic| (share(topic), topic)).filter(|(share, _)| *share > 1).collect();
        shares.sort_by_key(|(share, _)| *share);
        while filters.len() > limit
            && let Some((_, topic)) = shares.pop()
        {
            filters.retain(|filter| !is_subset(filter, topic));
            filters.insert(0, topic.clone());
            is_widened = true;
        }
        // Drop the filters that still exceed the limit. That happens only if the remote refused the
        // broad filter that would replace them, which the link's status reports.
        filters.truncate(limit.max(topics.len()));
    }
    let may_use =
        |filter: &str| !is_denied(filter) && topics.iter().any(|topic| is_subset(filter, topic));
    Plan { filters: disjoint(&filters, may_use), is_widened }
}

/// Merges filters that overlap, because a broker may deliver a message once for each matching
/// filter (MQTT 5.0 §3.3.4).
fn disjoint(filters: &[TopicFilter], may_use: impl Fn(&str) -> bool) -> Filters {
    let mut done = Filters::new();
    for filter in filters.iter().filter(|filter| filter.has_wildcard()) {
        let mut filter = filter.as_str().to_owned();
        while let Some((other, both)) = done
            .iter()
            .filter(|other| intersect(other, &filter).is_some())
            .map(|other| (other.clone(), covering(other, &filter)))
            .find(|(_, both)| may_use(both))
        {
            done.remove(&other);
            filter = both;
        }
        done.insert(filter);
    }
    let names = filters.iter().filter(|name| !done.iter().any(|wide| is_subset(name, wide)));
    let names: Vec<_> = names.map(|name| name.as_str().to_owned()).collect();
    done.extend(names);
    done
}

/// The narrowest filter that matches all topics of the filters `a` and `b`.
fn covering(a: &str, b: &str) -> String {
    let (mut a, mut b, mut levels) = (a.split('/'), b.split('/'), Vec::new());
    while levels.last() != Some(&"#") {
        levels.push(match (a.next(), b.next()) {
            (None, None) => break,
            (None | Some("#"), _) | (_, None | Some("#")) => "#",
            (Some(a), Some(b)) if a == b => a,
            _ => "+",
        });
    }
    levels.join("/")
}
