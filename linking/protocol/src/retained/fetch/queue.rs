//! The filters that wait to be fetched. Subscriptions with the same filter share a fetch, but only one that
//! begins after them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use spanmq_topic::TopicFilter;

/// A filter, and the subscriptions of type `W` that want its values.
#[derive(Debug, PartialEq, Eq)]
pub struct Fetch<W> {
    pub filter: TopicFilter,
    pub wants: Vec<W>,
    /// If it repeats a partial reading: the remote's revision at the first.
    pub revision: Option<u64>,
}

#[derive(Debug)]
pub struct Queue<W> {
    waiting: BTreeMap<TopicFilter, Fetch<W>>,
    /// The filters in `waiting` that are not `running`, oldest first.
    ready: VecDeque<TopicFilter>,
    running: BTreeSet<TopicFilter>,
}

impl<W> Default for Queue<W> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), ready: VecDeque::new(), running: BTreeSet::new() }
    }
}

impl<W> Queue<W> {
    pub fn add(&mut self, fetch: Fetch<W>) {
        if let Some(waiting) = self.waiting.get_mut(&fetch.filter) {
            waiting.wants.extend(fetch.wants);
            waiting.revision = waiting.revision.zip(fetch.revision).map(|(a, b)| a.max(b));
            return;
        }
        if !self.running.contains(&fetch.filter) {
            self.ready.push_back(fetch.filter.clone());
        }
        self.waiting.insert(fetch.filter.clone(), fetch);
    }

    /// Takes the next fetch. Its filter is not fetched again before [`Self::end`].
    pub fn begin(&mut self) -> Option<Fetch<W>> {
        let fetch = self.waiting.remove(&self.ready.pop_front()?)?;
        self.running.insert(fetch.filter.clone());
        Some(fetch)
    }

    pub fn end(&mut self, filter: &TopicFilter) {
        if self.running.remove(filter) && self.waiting.contains_key(filter) {
            self.ready.push_back(filter.clone());
        }
    }

    /// Whether no fetch waits to begin.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Keeps the waiting subscriptions that `keeps` selects, and the fetches that then have any.
    pub fn retain(&mut self, mut keeps: impl FnMut(&mut W) -> bool) {
        self.waiting.retain(|_, fetch| {
            fetch.wants.retain_mut(&mut keeps);
            !fetch.wants.is_empty()
        });
        self.ready.retain(|filter| self.waiting.contains_key(filter));
    }

    pub fn into_waiting(self) -> impl Iterator<Item = Fetch<W>> {
        self.waiting.into_values()
    }
}
