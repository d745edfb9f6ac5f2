//! Derives the routes to announce to a remote from the local subscriptions (T-4,
//! docs/dev/link-protocol.md#routes).
//!
//! Decides which (filter, route ID) pairs exist. The caller reports whether a subscription exists
//! now rather than counting changes, because it may have been removed and added again between two
//! calls. [`crate::replication`] sends the routes.

use crate::config::{Prefixes, TopicList};
use crate::message::{RouteKey, RouteOp};
use std::collections::BTreeMap;

/// Where a subscription comes from; part of the route id (docs/dev/link-protocol.md#routes).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Source {
    Plain,
    /// A shared subscription. This includes `$queue/F`, whose group is `$queue`.
    Shared {
        group: String,
    },
    Durable {
        session: String,
    },
    DurableShared {
        group: String,
        session: String,
    },
    /// The implicit subscription of `retained = sync` to all of the link's `topics`. A SpanMQ remote
    /// sends only retained messages for its routes.
    Retained,
    /// A route learnt from another remote, passed on so that messages can transit this cluster.
    /// `path` lists the clusters that the route came through, joined by `+`.
    Transit {
        path: String,
    },
}

/// One local subscription, without `$share/…` or `$exclusive/` in its filter.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LocalSubscription {
    pub filter: String,
    pub source: Source,
}

impl LocalSubscription {
    /// The route ID that all routes derived from this subscription share.
    pub fn route_id(&self) -> String {
        let filter = &self.filter;
        match &self.source {
            Source::Plain => filter.clone(),
            Source::Retained => format!("$r/{filter}"),
            Source::Transit { path } => format!("$t/{path}/{filter}"),
            Source::Shared { group } => format!("$s/{group}/{filter}"),
            Source::Durable { session } => format!("$p/{session}/{filter}"),
            Source::DurableShared { group, session } => format!("$sp/{group}/{session}/{filter}"),
        }
    }
}

/// The routes of one link on one node: local subscriptions intersected with the link's topics.
#[derive(Debug)]
pub struct Interest {
    topics: TopicList,
    prefixes: Prefixes,
    /// The filters of all subscriptions that overlap the link's topics, by route ID. Sorted, so
    /// that simulations are deterministic.
    live: BTreeMap<Box<str>, Box<str>>,
}

impl Interest {
    pub fn new(topics: TopicList) -> Interest {
        Interest::with_prefixes(topics, Prefixes::default())
    }

    pub fn with_prefixes(topics: TopicList, prefixes: Prefixes) -> Interest {
        Interest { topics, prefixes, live: BTreeMap::new() }
    }

    /// Adds or removes a subscription and returns the resulting route changes. Idempotent.
    pub fn set(&mut self, subscription: &LocalSubscription, wanted: bool) -> Vec<RouteOp> {
        let id = subscription.route_id();
        if self.live.contains_key(id.as_str()) == wanted {
            return Vec::new();
        }
        let filters = self.prefixes.requested_filters(&self.topics, &subscription.filter);
        if !wanted {
            self.live.remove(id.as_str());
            return filters.iter().map(|filter| RouteOp::delete(filter, &id)).collect();
        }
        if !filters.is_empty() {
            self.live.insert(id.as_str().into(), subscription.filter.as_str().into());
        }
        filters.iter().map(|filter| RouteOp::add(filter, &id)).collect()
    }

    /// The routes that a subscription needs at the remote, which may be none. Returns `None` if it
    /// needs some but has not been added to this `Interest` yet.
    pub fn routes_of(&self, subscription: &LocalSubscription) -> Option<Vec<RouteKey>> {
        let id = subscription.route_id();
        let filters = self.prefixes.requested_filters(&self.topics, &subscription.filter);
        let is_known = filters.is_empty() || self.live.contains_key(id.as_str());
        is_known.then(|| filters.iter().map(|filter| RouteKey::new(filter, &id)).collect())
    }

    /// Replaces all subscriptions and returns the route changes. Used after updates were missed.
    pub fn replace_all(&mut self, subscriptions: &[LocalSubscription]) -> Vec<RouteOp> {
        let old = std::mem::take(&mut self.live);
        let mut ops = Vec::new();
        for subscription in subscriptions {
            ops.extend(self.set(subscription, true));
        }
        ops.retain(|op| !old.contains_key(&*op.key.id));
        for (id, filter) in old {
            if !self.live.contains_key(&id) {
                let filters = self.prefixes.requested_filters(&self.topics, &filter);
                ops.extend(filters.iter().map(|filter| RouteOp::delete(filter, &id)));
            }
        }
        ops
    }

    /// All current routes, to send the remote a full set (a bootstrap).
    pub fn snapshot(&self) -> Vec<RouteKey> {
        let mut routes = Vec::with_capacity(self.live.len());
        for (id, filter) in &self.live {
            let filters = self.prefixes.requested_filters(&self.topics, filter);
            routes.extend(filters.iter().map(|filter| RouteKey::new(filter, id)));
        }
        routes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(filters: &[&str]) -> TopicList {
        TopicList::new(&filters.iter().map(|f| (*f).to_owned()).collect::<Vec<_>>()).unwrap()
    }

    fn plain(filter: &str) -> LocalSubscription {
        LocalSubscription { filter: filter.into(), source: Source::Plain }
    }

    #[test]
    fn route_ids_match_the_emqx_format() {
        let group = || "g1".to_owned();
        let session = || "client-7".to_owned();
        for (source, id) in [
            (Source::Plain, "sh/1"),
            (Source::Shared { group: group() }, "$s/g1/sh/1"),
            (Source::Shared { group: "$queue".into() }, "$s/$queue/sh/1"),
            (Source::Durable { session: session() }, "$p/client-7/sh/1"),
            (Source::DurableShared { group: group(), session: session() }, "$sp/g1/client-7/sh/1"),
        ] {
            let subscription = LocalSubscription { filter: "sh/1".into(), source };
            assert_eq!(subscription.route_id(), id);
        }
    }

    #[test]
    fn subscription_gets_one_route_per_overlapping_link_topic_all_with_one_route_id() {
        let mut interest = Interest::new(topics(&["t/1", "t/2"]));
        let ops = interest.set(&plain("t/+"), true);
        assert_eq!(ops, [RouteOp::add("t/1", "t/+"), RouteOp::add("t/2", "t/+")]);
        assert_eq!(interest.snapshot().len(), 2);
    }

    #[test]
    fn adding_or_removing_a_subscription_is_idempotent() {
        let source = Source::Durable { session: "s".into() };
        for (wanted, id) in [
            (plain("t/1"), "t/1"),
            (LocalSubscription { filter: "t/1".into(), source }, "$p/s/t/1"),
        ] {
            let mut interest = Interest::new(topics(&["t/#"]));
            assert_eq!(interest.set(&wanted, true), [RouteOp::add("t/1", id)]);
            assert_eq!(interest.set(&wanted, true), []);
            assert_eq!(interest.set(&wanted, false), [RouteOp::delete("t/1", id)]);
            assert_eq!(interest.set(&wanted, false), []);
            assert_eq!(interest.snapshot(), []);
        }
    }

    #[test]
    fn subscriptions_narrowed_to_the_same_link_topic_get_separate_routes() {
        let mut interest = Interest::new(topics(&["t/1"]));
        assert_eq!(interest.set(&plain("t/+"), true), [RouteOp::add("t/1", "t/+")]);
        assert_eq!(interest.set(&plain("#"), true), [RouteOp::add("t/1", "#")]);
        assert_eq!(interest.set(&plain("#"), false), [RouteOp::delete("t/1", "#")]);
        assert_eq!(interest.snapshot(), [RouteKey::new("t/1", "t/+")]);
    }

    #[test]
    fn subscription_outside_the_link_topics_creates_no_route() {
        let mut interest = Interest::new(topics(&["a/#", "$SYS/#"]));
        assert_eq!(interest.set(&plain("b/c"), true), []);
        assert_eq!(interest.set(&plain("#"), true), [RouteOp::add("a/#", "#")]);
        assert_eq!(interest.set(&plain("b/c"), false), []);
        let mut nothing = Interest::new(topics(&[]));
        assert_eq!(nothing.set(&plain("#"), true), []);
    }

    #[test]
    fn replacing_all_subscriptions_returns_only_the_changed_routes() {
        let mut interest = Interest::new(topics(&["t/#"]));
        interest.set(&plain("t/1"), true);
        interest.set(&plain("t/2"), true);
        let ops = interest.replace_all(&[plain("t/2"), plain("t/3"), plain("x")]);
        assert_eq!(ops, [RouteOp::add("t/3", "t/3"), RouteOp::delete("t/1", "t/1")]);
    }
}
