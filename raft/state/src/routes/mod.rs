//! The route table: topic filter → nodes with subscribers, shared groups → members per node.
//!
//! Each node proposes its own routes, in batches that include its incarnation. After `NodeGone` has
//! removed a node's routes, its batches are refused until it has sent its full set, so no route is
//! lost when the node returns (P5).

pub(crate) mod command;
pub(crate) mod replace;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::changes::{Changes, ViewOp};
use crate::cow_map::CowMap;
use crate::digest::EntryHash;
use crate::route_entry::{EntryPool, RouteEntry};
use crate::shards::{SHARDS, Shards, page, shard_of};
use crate::types::{Incarnation, NodeId};
use command::{RouteChange, RouteCommand, RouteReply};
use replace::{NodeRun, RouteKey};

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RouteShard {
    pub(crate) entries: CowMap<Arc<RouteEntry>>,
    digest: u64,
}

/// All routes of the cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Routes {
    pub(crate) shards: Shards<RouteShard>,
    pub(crate) nodes: BTreeMap<NodeId, NodeRun>,
    filters: u64,
    pool: EntryPool,
}

#[derive(Default)]
struct Tally {
    changed: u32,
    removed: u32,
    invalid: u32,
}

impl Tally {
    fn reply(self) -> RouteReply {
        RouteReply::Done { changed: self.changed, removed: self.removed, invalid: self.invalid }
    }
}

impl Routes {
    /// Number of filters with at least one subscriber.
    #[must_use]
    pub fn filters(&self) -> u64 {
        self.filters
    }

    /// The route entry of a filter, if it has subscribers.
    #[must_use]
    pub fn get(&self, filter: &str) -> Option<&Arc<RouteEntry>> {
        self.shards.of(filter).entries.get(filter)
    }

    /// The registered incarnation and route count of a node.
    #[must_use]
    pub fn node(&self, node: NodeId) -> Option<&NodeRun> {
        self.nodes.get(&node)
    }

    /// Up to `limit` filters after `after`, in shard order; the last filter is the next `after`.
    #[must_use]
    pub fn page(&self, after: Option<&str>, limit: usize) -> Vec<(&Arc<str>, &Arc<RouteEntry>)> {
        page(&self.shards, |shard| shard.entries.iter(), after, limit)
    }

    /// Every filter with its entry, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<RouteEntry>)> {
        self.shards.iter().flat_map(|shard| shard.entries.iter())
    }

    pub(crate) fn digest(&self) -> u64 {
        let nodes = self.nodes.iter().fold(0u64, |sum, (n, run)| sum.wrapping_add(run.hash(*n)));
        self.shards.iter().fold(EntryHash::new(2).u64(nodes), |h, s| h.u64(s.digest)).finish()
    }

    /// Restores an entry from a snapshot. The filter must not exist yet.
    pub(crate) fn restore(&mut self, filter: Arc<str>, entry: RouteEntry) {
        let entry = self.pool.share(entry);
        self.filters += 1;
        let shard = self.shards.of_mut(&filter);
        shard.digest = shard.digest.wrapping_add(entry.hash(&filter));
        shard.entries.insert(filter, entry);
    }

    pub(crate) fn apply(&mut self, command: &RouteCommand, changes: &mut Changes) -> RouteReply {
        match command {
            RouteCommand::RouteBatch { node, incarnation, changes: batch } => {
                match self.nodes.get(node) {
                    Some(run) if run.incarnation > *incarnation => {
                        RouteReply::StaleIncarnation { stored: run.incarnation }
                    }
                    Some(run) if run.live && run.incarnation == *incarnation => {
                        let mut tally = Tally::default();
                        for change in batch {
                            self.change(*node, change, &mut tally, changes);
                        }
                        tally.reply()
                    }
                    _ => RouteReply::NeedReplace,
                }
            }
            RouteCommand::NodeGone { node, incarnation } => {
                self.node_gone(*node, *incarnation, changes)
            }
            RouteCommand::ReplaceNode { node, incarnation, part, last, routes } => {
                if let Err(reply) = self.begin_part(*node, *incarnation, *part) {
                    return reply;
                }
                let mut tally = Tally::default();
                for change in routes {
                    if !matches!(change, RouteChange::Remove(_)) {
                        self.change(*node, change, &mut tally, changes);
                    }
                }
                if *last {
                    self.end_replacement(*node, &mut tally, changes);
                }
                tally.reply()
            }
        }
    }

    fn change(
        &mut self,
        node: NodeId,
        change: &RouteChange,
        tally: &mut Tally,
        changes: &mut Changes,
    ) {
        let (group, filter, members) = match change {
            RouteChange::Add(filter) => (None, filter, 1),
            RouteChange::Remove(filter) => (None, filter, 0),
            RouteChange::Shared { group, filter, members } => (Some(group), filter, *members),
        };
        if spanmq_topic::check_filter(filter).is_err() || group.is_some_and(|g| g.is_empty()) {
            tally.invalid += 1;
            return;
        }
        let run = self.nodes.get_mut(&node).and_then(|run| run.replacing.as_mut());
        if let Some(replacing) = run {
            let key = (group.cloned(), filter.clone());
            let replacing = Arc::make_mut(replacing);
            if members > 0 { replacing.see(key) } else { replacing.forget(&key) }
        }
        match self.set(node, group, filter, members, changes) {
            Some(_) if members > 0 => tally.changed += 1,
            Some(_) => tally.removed += 1,
            None => {}
        }
    }

    /// Sets one route of one node. Returns `None` if nothing changed.
    fn set(
        &mut self,
        node: NodeId,
        group: Option<&Arc<str>>,
        filter: &Arc<str>,
        members: u32,
        changes: &mut Changes,
    ) -> Option<()> {
        let number = shard_of(filter);
        let (old_key, old) = match self.shards.at(number)?.entries.get_key_value(filter) {
            Some((key, entry)) => (Some(key), Some(entry)),
            None => (None, None),
        };
        let had = match group {
            None => u32::from(old.is_some_and(|entry| entry.nodes().contains(&node))),
            Some(group) => old.map_or(0, |entry| entry.members(group, node)),
        };
        if had == members {
            return None;
        }
        // Reuse the stored key, so that all copies of the filter share one allocation.
        let filter = old_key.unwrap_or(filter).clone();
        let none = RouteEntry::default();
        let before = old.map_or(&none, |entry| &**entry);
        let after = match group {
            None => before.with_node(node, members > 0),
            Some(group) => before.with_members(group, &filter, node, members),
        };
        let hash = after.hash(&filter).wrapping_sub(before.hash(&filter));
        let is_new = old.is_none();
        let entry = (!after.is_empty()).then(|| self.pool.share(after));
        let shard = self.shards.at_mut(number)?;
        shard.digest = shard.digest.wrapping_add(hash);
        match &entry {
            Some(entry) => shard.entries.insert(filter.clone(), entry.clone()),
            None => drop(shard.entries.remove(&filter)),
        }
        self.filters = self.filters + u64::from(is_new) - u64::from(entry.is_none());
        if let Some(run) = self.nodes.get_mut(&node) {
            run.entries = run.entries + u64::from(had == 0) - u64::from(members == 0);
        }
        changes.view.push(ViewOp::Route { filter, entry });
        Some(())
    }

    /// Removes all routes of a node. Its incarnation stays registered, so that a late batch gets
    /// `NeedReplace`. This scans the whole table, which is rare and is measured in
    /// `examples/apply_routes.rs`.
    fn node_gone(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        changes: &mut Changes,
    ) -> RouteReply {
        let run = self.nodes.entry(node).or_insert_with(|| NodeRun::new(incarnation));
        if run.incarnation > incarnation {
            return RouteReply::StaleIncarnation { stored: run.incarnation };
        }
        (run.incarnation, run.live, run.replacing) = (incarnation, false, None);
        let mut tally = Tally::default();
        self.remove_all(node, |_| true, &mut tally, changes);
        tally.reply()
    }

    fn begin_part(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        part: u32,
    ) -> Result<(), RouteReply> {
        let run = self.nodes.entry(node).or_insert_with(|| NodeRun::new(incarnation));
        if run.incarnation > incarnation {
            return Err(RouteReply::StaleIncarnation { stored: run.incarnation });
        }
        if part == 0 {
            (run.incarnation, run.live) = (incarnation, true);
            run.replacing = Some(Arc::default());
        }
        let same_run = run.incarnation == incarnation;
        match run.replacing.as_mut().filter(|_| same_run) {
            Some(replacing) if replacing.next_part == part => {
                let replacing = Arc::make_mut(replacing);
                replacing.next_part = replacing.next_part.saturating_add(1);
                Ok(())
            }
            other => {
                let expected = other.map_or(0, |replacing| replacing.next_part);
                Err(RouteReply::PartOutOfOrder { expected })
            }
        }
    }

    fn end_replacement(&mut self, node: NodeId, tally: &mut Tally, changes: &mut Changes) {
        let Some(run) = self.nodes.get_mut(&node) else { return };
        let Some(replacing) = run.replacing.take() else { return };
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::resync-keeps-routes", |_| {});
        if run.entries > replacing.seen.len() as u64 {
            self.remove_all(node, |key| !replacing.seen.contains(key), tally, changes);
        }
    }

    /// Removes the routes of `node` that `unwanted` selects, in one in-place pass over the table.
    fn remove_all(
        &mut self,
        node: NodeId,
        unwanted: impl Fn(&RouteKey) -> bool,
        tally: &mut Tally,
        changes: &mut Changes,
    ) {
        if self.nodes.get(&node).is_none_or(|run| run.entries == 0) {
            return;
        }
        let mut removed = 0;
        for number in 0..SHARDS {
            let holds =
                |shard: &RouteShard| shard.entries.iter().any(|(_, e)| e.count_of(node) > 0);
            if !self.shards.at(number).is_some_and(holds) {
                continue;
            }
            let Some(shard) = self.shards.at_mut(number) else { continue };
            let RouteShard { entries, digest } = shard;
            let (pool, filters) = (&mut self.pool, &mut self.filters);
            entries.retain(|filter, entry| {
                let (smaller, gone) = without(entry, filter, node, &unwanted);
                if gone == 0 {
                    return true;
                }
                removed += gone;
                *digest =
                    digest.wrapping_sub(entry.hash(filter)).wrapping_add(smaller.hash(filter));
                let keep = !smaller.is_empty();
                let smaller = keep.then(|| pool.share(smaller));
                changes.view.push(ViewOp::Route { filter: filter.clone(), entry: smaller.clone() });
                match smaller {
                    Some(smaller) => *entry = smaller,
                    None => *filters -= 1,
                }
                keep
            });
        }
        tally.removed += removed;
        if let Some(run) = self.nodes.get_mut(&node) {
            run.entries -= u64::from(removed);
        }
    }
}

/// Returns `entry` without the routes of `node` that `unwanted` selects, and the number of routes
/// removed.
fn without(
    entry: &RouteEntry,
    filter: &Arc<str>,
    node: NodeId,
    unwanted: impl Fn(&RouteKey) -> bool,
) -> (RouteEntry, u32) {
    let mut smaller = entry.clone();
    let mut gone = 0;
    if entry.nodes().contains(&node) && unwanted(&(None, filter.clone())) {
        smaller = smaller.with_node(node, false);
        gone += 1;
    }
    for group in entry.groups() {
        let name = &group.group;
        if entry.members(name, node) > 0 && unwanted(&(Some(name.clone()), filter.clone())) {
            smaller = smaller.with_members(name, filter, node, 0);
            gone += 1;
        }
    }
    (smaller, gone)
}
