//! The control data that a site and its hub exchange besides messages (decision 35).
//!
//! A site publishes a [`SiteReport`] when it connects and when its state changes. If the site
//! sends on demand, the hub replies with its demand, the topic filters that its subscribers want,
//! and sends an update whenever they change.

mod report;

pub use report::{Reporting, SiteBacklog, SiteHealth, SiteReport, Unapproved};

use std::collections::{BTreeMap, BTreeSet};

use spanmq_topic::{FilterTable, TopicFilter, intersect, is_subset, union};

use crate::config::LinkConfig;
use crate::subscribers::Subscribers;
use crate::topics::{site_demand, site_of};

/// CONNACK user property with which a hub announces to a site that it accepts backlog reports.
pub const HUB_OFFER: (&str, &str) = ("spanmq-hub", "1");
/// Limits on the demand sent to one site. Above them, the hub requests all of the site's topics.
const DEMAND_FILTERS_MAX: usize = 1_000;
const DEMAND_BYTES_MAX: usize = 32 << 10;
/// From this many filters on, the hub does not try to merge them, and requests all topics too.
const MERGED_FILTERS_MAX: usize = 10 * DEMAND_FILTERS_MAX;
/// The most filters with the same first level that [`coarse_filters`] keeps.
const COARSE_FILTERS_MAX: usize = 16;

/// The filter on which a site receives the list of topic filters that its hub wants. `None` unless
/// the link is a site's and sends only the topics that the hub asks for.
pub fn demand_filter(link: &LinkConfig) -> Option<TopicFilter> {
    let site = site_of(&link.clientid).filter(|_| link.sends_on_demand())?;
    TopicFilter::new(site_demand(site)).ok()
}

/// The filters that a hub has requested from a site, in the hub's topic namespace. They are sent
/// and stored as a JSON array.
#[derive(Debug)]
pub struct SiteDemand(FilterTable<()>);

impl SiteDemand {
    /// The key of the replicated setting in which a site stores the hub's demand.
    pub fn key(link: &LinkConfig) -> String {
        format!("links.demand/{}/{}", link.name, link.clientid)
    }

    pub fn parse(json: &str) -> Option<Self> {
        let texts: Vec<String> = serde_json::from_str(json).ok()?;
        let filters = texts.into_iter().map(|text| Some((TopicFilter::new(text).ok()?, ())));
        filters.collect::<Option<_>>().filter(|_| json.len() <= 8 * DEMAND_BYTES_MAX).map(Self)
    }

    /// Whether the hub wants `topic`, given in the hub's namespace. Retained messages are always
    /// wanted, because the hub stores them.
    pub fn wants(&self, topic: &str, is_retained: bool) -> bool {
        is_retained || self.0.matches_any(topic)
    }
}

/// Returns the filters to request from `site`: the intersection of `sent`, the filters that the site may
/// send, with the subscriptions at the hub. The site's own subscriptions do not count, because they
/// would only return its messages to it.
pub fn demand_for(subscribers: &Subscribers, site: &str, sent: &[String]) -> Vec<String> {
    let mut wanted = Vec::new();
    for offered in sent {
        let common = subscribers.beside(site, offered).filter_map(|it| intersect(it, offered));
        let common = common.filter_map(|it| TopicFilter::new(it).ok());
        let common = Vec::from_iter(common.take(MERGED_FILTERS_MAX));
        if common.len() == MERGED_FILTERS_MAX {
            return sent.to_vec();
        }
        wanted.extend(union(&common).effective.iter().map(|it| it.as_str().to_owned()));
    }
    let bytes: usize = wanted.iter().map(String::len).sum();
    if wanted.len() > DEMAND_FILTERS_MAX || bytes > DEMAND_BYTES_MAX {
        return sent.to_vec();
    }
    wanted.sort_unstable();
    wanted
}

/// Whether a site that may send `offered`, and was asked for `wanted`, sends all it has for `filter`.
pub fn is_requested(filter: &str, offered: &[String], wanted: &[String]) -> bool {
    let common = offered.iter().filter_map(|offered| intersect(filter, offered));
    let mut common = common.filter(|common| !common.is_empty());
    common.all(|common| wanted.iter().any(|wanted| is_subset(&common, wanted)))
}

/// Returns filters that cover `filters`. Many with the same first level are replaced by one, so
/// that a subscription is checked quickly at a hub with thousands of sites.
pub fn coarse_filters(filters: impl Iterator<Item = String>) -> Vec<TopicFilter> {
    let mut by_level = BTreeMap::<_, BTreeSet<_>>::new();
    for filter in filters {
        let level = filter.split('/').next().unwrap_or_default().to_owned();
        by_level.entry(level).or_default().insert(filter);
    }
    let coarse = by_level.into_iter().flat_map(|(level, filters)| {
        if filters.len() > COARSE_FILTERS_MAX { [format!("{level}/#")].into() } else { filters }
    });
    coarse.filter_map(|filter| TopicFilter::new(filter).ok()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use spanmq_topic::matches;

    use super::*;
    use crate::subscribers::Subscriber;

    /// Adds the route of a filter, and the session of the site that subscribes to it, if any.
    fn add(demand: &mut Subscribers, filter: &str, site: Option<&str>) {
        let session =
            |site| Subscriber::Session(format!("spanmq-site:{site}").into(), filter.into());
        for subscriber in site.map(session).into_iter().chain([Subscriber::Route]) {
            demand.apply((filter.into(), subscriber, true));
        }
    }

    proptest! {
        #[test]
        fn a_site_sends_exactly_the_topics_that_the_hub_wants(
            filters in prop::collection::vec("[ab+](/[ab+]){0,3}(/#)?|#", 0..6),
            sent in "[ab+](/[ab+]){0,2}(/#)?|#",
            topics in prop::collection::vec("[ab](/[ab]){0,3}", 20),
        ) {
            let mut demand = Subscribers::default();
            filters.iter().for_each(|filter| add(&mut demand, filter, None));
            let wanted = demand_for(&demand, "s", std::slice::from_ref(&sent));
            for filter in &filters {
                prop_assert!(is_requested(filter, std::slice::from_ref(&sent), &wanted), "{}", filter);
            }
            for topic in topics {
                let any = |all: &[String]| all.iter().any(|filter| matches(&topic, filter));
                prop_assert_eq!(any(&wanted), any(&filters) && matches(&topic, &sent), "{}", topic);
            }
        }
    }

    #[test]
    fn filter_counts_as_requested_only_if_the_demand_covers_what_the_site_offers() {
        let (offered, wanted) = (["p/#".to_owned()], ["p/1/#".to_owned()]);
        let requested =
            ["p/1/x", "+/1", "q", "p/2", "#"].map(|it| is_requested(it, &offered, &wanted));
        assert_eq!(requested, [true, true, true, false, false]);
    }

    #[test]
    fn filters_of_many_sites_are_covered_by_their_first_level() {
        let filters = (0..1_000).map(|site| format!("p/{site}/#")).chain(["q/1".to_owned()]);
        let coarse = coarse_filters(filters);
        assert_eq!(Vec::from_iter(coarse.iter().map(TopicFilter::as_str)), ["p/#", "q/1"]);
    }

    #[test]
    fn hub_does_not_request_a_filter_from_a_site_that_is_its_only_subscriber() {
        let (mut demand, sent) = (Subscribers::default(), ["p/#".to_owned()]);
        add(&mut demand, "p/1", Some("a"));
        assert_eq!(
            (demand_for(&demand, "a", &sent).len(), demand_for(&demand, "b", &sent).len()),
            (0, 1)
        );
        add(&mut demand, "p/1", Some("b"));
        assert_eq!(demand_for(&demand, "a", &sent), ["p/1"]);
    }

    #[test]
    fn hub_with_too_many_subscribed_filters_requests_all_topics_of_the_site() {
        let (mut demand, sent) = (Subscribers::default(), ["p/#".to_owned()]);
        (0..=DEMAND_FILTERS_MAX).for_each(|number| add(&mut demand, &format!("p/{number}"), None));
        assert_eq!(demand_for(&demand, "a", &sent), sent);
    }
}
