//! The routing view: maps a published topic to the nodes, shared groups and links that want it.
//!
//! `left-right` keeps two copies of one table. The apply thread writes to one while readers match
//! against the other, so readers never wait (docs/ARCHITECTURE.md: match once, no locks). Local and
//! learnt routes are in the same table, because both answer the same lookup. The value of a filter
//! takes 24 bytes; the node sets themselves are shared with the state.

mod table;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use left_right::{ReadHandle, ReadHandleFactory, WriteHandle};
use spanmq_topic::{LastMatch, TopicFilter};

use crate::changes::ViewOp;
use crate::route_entry::{RouteEntry, SharedGroup};
use crate::state::State;
use crate::types::NodeId;
use table::{Table, TableOp};

/// The destinations of a message. Reuse this value, so that matching does not allocate.
#[derive(Debug, Default)]
pub struct Targets {
    /// The nodes that have a matching non-shared subscription, in ascending order and without
    /// duplicates.
    pub nodes: Vec<NodeId>,
    /// The matching shared groups. The caller picks one member of each.
    pub groups: Vec<Arc<SharedGroup>>,
    /// The links whose remote wants the message, without duplicates.
    pub links: Vec<Arc<str>>,
    /// The further links whose remote wants it if it is retained.
    retained_links: Vec<Arc<str>>,
    /// The Raft index up to which the view was updated at the time of the match.
    pub index: u64,
    slots: Vec<u16>,
}

impl Targets {
    /// Whether the message has no destination.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.groups.is_empty() && self.links.is_empty()
    }

    /// Adds the links that want only retained messages to [`Self::links`].
    pub fn widen_for_retained(&mut self) {
        self.links.append(&mut self.retained_links);
    }

    /// Empties all but `groups`, whose entries the next match may keep.
    fn clear(&mut self) {
        self.nodes.clear();
        self.links.clear();
        self.retained_links.clear();
        self.slots.clear();
        self.index = 0;
    }
}

/// The write handle of the view, owned by the thread that applies the log.
pub struct ViewWriter {
    handle: WriteHandle<Table, TableOp>,
}

/// A read handle of the view. Each thread needs its own clone, because it is `Send` but not `Sync`.
#[derive(Clone)]
pub struct ViewReader {
    handle: ReadHandle<Table>,
    last: LastMatch,
}

/// Creates readers from any thread.
#[derive(Clone)]
pub struct ViewReaderFactory {
    factory: ReadHandleFactory<Table>,
}

impl ViewReaderFactory {
    /// Creates a new reader.
    #[must_use]
    pub fn reader(&self) -> ViewReader {
        ViewReader { handle: self.factory.handle(), last: LastMatch::default() }
    }
}

impl Default for ViewWriter {
    fn default() -> Self {
        Self::new()
    }
}

impl ViewWriter {
    /// An empty view at index 0.
    #[must_use]
    pub fn new() -> Self {
        let (mut handle, _) = left_right::new_from_empty(Table::default());
        handle.publish();
        Self { handle }
    }

    /// A reader of this view.
    #[must_use]
    pub fn reader(&self) -> ViewReader {
        self.factory().reader()
    }

    /// A factory that creates readers on other threads.
    #[must_use]
    pub fn factory(&self) -> ViewReaderFactory {
        ViewReaderFactory { factory: self.handle.factory() }
    }

    /// Applies the changes up to `index` and publishes them to readers. It waits for readers that
    /// are in the middle of a match; readers never wait for it.
    pub fn absorb(&mut self, ops: impl IntoIterator<Item = ViewOp>, index: u64) {
        self.append(ops);
        self.handle.append(TableOp::Applied(index));
        self.handle.publish();
    }

    /// Replaces the view with that of `state` after a snapshot was installed. Readers see the old
    /// view until the new one is complete, so the view never moves backwards.
    pub fn rebuild(&mut self, state: &State) {
        // Build the table separately, so that readers never see a partial one.
        let table = Table::new(ops_of(state), state.applied());
        self.handle.append(TableOp::Whole(Box::new(table)));
        self.handle.publish();
        // Call `publish` again, so that `left-right` replaces its second copy of the table now and
        // frees the old table's memory.
        self.handle.publish();
    }

    fn append(&mut self, ops: impl IntoIterator<Item = ViewOp>) {
        for op in ops {
            if let Some(op) = TableOp::from_view(op) {
                self.handle.append(op);
            }
        }
    }
}

impl ViewReader {
    /// Fills `targets` with all destinations of `topic`. Returns false if the writer is gone
    /// because the node is stopping; the destinations are then unknown, and the caller must not
    /// acknowledge the message.
    pub fn targets(&mut self, topic: &str, targets: &mut Targets) -> bool {
        targets.clear();
        let Some(table) = self.handle.enter() else {
            targets.groups.clear();
            return false;
        };
        table.collect(topic, &mut self.last, targets);
        true
    }

    /// The filters that match `topic`, each with its nodes and links. Used for route diagnostics.
    #[must_use]
    pub fn explain(&mut self, topic: &str) -> Vec<Explained> {
        let Some(table) = self.handle.enter() else { return Vec::new() };
        table.explain(topic)
    }

    /// The Raft index up to which the view is updated; 0 if the writer is gone.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.handle.enter().map_or(0, |table| table.index)
    }

    /// Number of filters in the view.
    #[must_use]
    pub fn filters(&self) -> usize {
        self.handle.enter().map_or(0, |table| table.len())
    }
}

/// One filter that matches a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explained {
    pub filter: TopicFilter,
    /// The nodes and shared groups of this cluster that subscribe to the filter.
    pub route: Option<Arc<RouteEntry>>,
    /// The links whose remote wants the filter, and whether each is enabled.
    pub links: Vec<(Arc<str>, bool)>,
}

/// The operations that build the complete view of `state` from an empty view.
fn ops_of(state: &State) -> impl Iterator<Item = ViewOp> + '_ {
    let routes = state.routes().iter().map(|(filter, entry)| ViewOp::Route {
        filter: filter.clone(),
        entry: Some(entry.clone()),
    });
    let links = state.remotes().peers().flat_map(|(name, peer)| {
        let slot = peer.view_slot;
        let matched = state.links().get(name).is_some_and(|link| link.enable);
        let link = ViewOp::Link { slot, name: name.clone(), matched };
        let learnt = peer.wanted().map(move |(filter, wanted)| ViewOp::Learnt {
            filter: filter.clone(),
            slot,
            wanted: Some(wanted),
        });
        std::iter::once(link).chain(learnt)
    });
    routes.chain(links)
}
