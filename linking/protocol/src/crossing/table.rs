//! Selects the links that must send a message, for links whose choice does not follow from the
//! remote's routes alone: those with `send` filters or topic prefixes.

use std::sync::Arc;

use spanmq_hash::HashMap;
use spanmq_topic::{FilterTable, TopicFilter};

use crate::config::LinkConfig;
use crate::topics::{Direction, may_cross};

/// An index of the enabled links with `send`, prefixes, transit or retained sync, for the publish
/// path.
#[derive(Debug, Default)]
pub struct Crossings {
    links: HashMap<Arc<str>, Arc<LinkConfig>>,
    /// Maps each local filter to the links that may want matching messages.
    candidates: FilterTable<Vec<Arc<str>>>,
    disabled: Vec<Arc<LinkConfig>>,
}

impl Crossings {
    pub fn new(links: impl IntoIterator<Item = Arc<LinkConfig>>) -> Self {
        let (enabled, disabled): (Vec<_>, _) = links.into_iter().partition(|link| link.enable);
        let mut table = Self { disabled, ..Self::default() };
        for link in enabled.into_iter().filter(|link| link.affects_publishing()) {
            let name: Arc<str> = link.name.as_str().into();
            let filters = match link.send() {
                Some(send) => link.prefixes.here(send),
                None if link.prefixes.is_empty() => Vec::new(),
                None => TopicFilter::new(format!("{}#", link.prefixes.local)).into_iter().collect(),
            };
            for filter in &filters {
                table.candidates.get_or_insert_with(filter, Vec::new).push(name.clone());
            }
            table.links.insert(name, link);
        }
        table
    }

    pub fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    pub fn is_transit(&self, link: &str) -> bool {
        self.links.get(link).is_some_and(|link| link.transit)
    }

    pub fn syncs_retained(&self, link: &str) -> bool {
        self.links.get(link).is_some_and(|link| link.syncs_retained())
    }

    /// Returns the disabled links whose settings would let a message on `topic` leave.
    pub fn disabled_for(&self, topic: &str) -> Vec<Arc<str>> {
        let could_send = |link: &&Arc<LinkConfig>| link.may_send(topic);
        self.disabled.iter().filter(could_send).map(|link| link.name.as_str().into()).collect()
    }

    /// Returns the sinks that send the client event with this `$events/` topic.
    pub fn of_event(&self, topic: &str) -> Vec<Arc<str>> {
        let mut chosen = Vec::new();
        self.candidates.for_each_match(topic, |names| chosen.extend(names.iter().cloned()));
        chosen.retain(|name| self.links.get(name).is_some_and(|link| link.sink.is_some()));
        chosen.sort_unstable();
        chosen.dedup();
        chosen
    }

    /// Selects the links that must send a message on `topic`. On entry, `chosen` holds the links
    /// whose remote has a route matching `topic`; on return, the selected links. `is_learnt(link,
    /// name)` tells whether that link's remote has a route for `name`, which is the topic after
    /// prefix mapping.
    pub fn choose(
        &self,
        topic: &str,
        chosen: &mut Vec<Arc<str>>,
        mut is_learnt: impl FnMut(&str, &str) -> bool,
    ) {
        if !may_cross(topic, Direction::Out) {
            return chosen.clear();
        }
        chosen.retain(|name| {
            self.links.get(name).is_none_or(|link| {
                link.is_cluster_link() && link.prefixes.is_empty() && link.may_send(topic)
            })
        });
        self.candidates.for_each_match(topic, |names| {
            for name in names {
                if !chosen.contains(name)
                    && let Some(link) = self.links.get(name)
                    && let Some(there) = link.prefixes.outward(topic, link.send_filters())
                    && (!link.is_cluster_link() || is_learnt(name, &there))
                {
                    chosen.push(name.clone());
                }
            }
        });
    }
}
