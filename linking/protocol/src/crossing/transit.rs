//! Computes the routes that a transit link requests from its remote on behalf of other remotes.
//!
//! The ID of such a route lists the clusters that it has passed, and the route is never announced
//! to one of them. Otherwise a ring of links would keep it alive after its last subscriber has
//! left.

use std::collections::BTreeMap;

use super::{CLUSTERS_MAX, sent_for_route};
use crate::config::LinkConfig;
use crate::interest::{LocalSubscription, Source};

/// Collects the filters that a transit link requests from its remote on behalf of this cluster's
/// other links. For each filter it keeps the shortest list of clusters that the request has passed.
#[derive(Debug)]
pub struct TransitDemand<'a> {
    local_cluster: &'a str,
    asked: &'a str,
    paths: BTreeMap<String, (usize, String)>,
}

impl<'a> TransitDemand<'a> {
    /// Starts an empty set of routes to request over the transit link named `asked`.
    pub fn new(local_cluster: &'a str, asked: &'a str) -> Self {
        Self { local_cluster, asked, paths: BTreeMap::new() }
    }

    /// Adds the filters of the topics that link `other` is configured to send to its remote
    /// (`send`).
    pub fn sent(&mut self, other: &LinkConfig) {
        for filter in other.send().map(|send| other.prefixes.here(send)).unwrap_or_default() {
            self.add(&filter, &[&other.name]);
        }
    }

    /// Adds a route that was learnt over another link.
    pub fn learnt(&mut self, other: &LinkConfig, filter: &str, id: &str) {
        let before = id.strip_prefix("$t/").and_then(|rest| rest.split('/').next());
        let path: Vec<&str> = before
            .into_iter()
            .flat_map(|path| path.split('+'))
            .chain([other.name.as_str()])
            .collect();
        for filter in sent_for_route(other, filter) {
            self.add(&filter, &path);
        }
    }

    fn add(&mut self, filter: &str, path: &[&str]) {
        if path.len() >= CLUSTERS_MAX
            || path.contains(&self.asked)
            || path.contains(&self.local_cluster)
        {
            return;
        }
        let path = (path.len(), path.join("+"));
        if self.paths.get(filter).is_none_or(|known| path < *known) {
            self.paths.insert(filter.to_owned(), path);
        }
    }

    pub fn finish(self) -> impl Iterator<Item = LocalSubscription> {
        self.paths.into_iter().map(|(filter, (_, path))| LocalSubscription {
            filter,
            source: Source::Transit { path },
        })
    }
}
