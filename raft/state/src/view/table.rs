//! The table from topic filters to the nodes, groups and links that want them. The view keeps two
//! copies of it.

use std::sync::Arc;

use left_right::Absorb;
use spanmq_hash::HashMap;
use spanmq_topic::{FilterTable, LastMatch, TopicFilter};

use crate::changes::{ViewOp, Wanted};
use crate::route_entry::RouteEntry;
use crate::slots::SlotSet;
use crate::view::{Explained, Targets};

/// The bit of a link's number in [`Interest::links`] that says that it wants only retained messages.
const RETAINED_ONLY: u16 = 1 << 15;

/// The nodes, shared groups and links that want one filter.
#[derive(Clone, Default)]
struct Interest {
    route: Option<Arc<RouteEntry>>,
    links: SlotSet,
}

/// Interns `Interest` values, so that a filter costs one pointer in each copy of the view; even a
/// million filters have few distinct sets of nodes and links. It is consulted on every route
/// change.
#[derive(Clone, Default)]
struct Pool(HashMap<(usize, SlotSet), Arc<Interest>>);

/// Maximum number of interned `Interest` values. All are forgotten when the limit is reached.
const POOL_MAX: usize = 4096;

impl Pool {
    /// Returns the interned copy of `interest`. The replicated state already interns equal route
    /// entries, so the memory address of the route entry works as a key. The address cannot be
    /// reused, because this map keeps the entry alive.
    fn share(&mut self, interest: Interest) -> Arc<Interest> {
        let address = interest.route.as_ref().map_or(0, |route| Arc::as_ptr(route).addr());
        let alone = interest.route.as_ref().is_some_and(|route| !route.groups().is_empty());
        if alone {
            return Arc::new(interest);
        }
        if self.0.len() >= POOL_MAX {
            self.0.clear();
        }
        let key = (address, interest.links.clone());
        self.0.entry(key).or_insert_with(|| Arc::new(interest)).clone()
    }
}

#[derive(Clone)]
struct LinkSlot {
    name: Arc<str>,
    matched: bool,
}

#[derive(Clone, Default)]
pub(super) struct Table {
    filters: FilterTable<Arc<Interest>>,
    pool: Pool,
    links: Vec<Option<LinkSlot>>,
    pub(super) index: u64,
}

/// A [`ViewOp`] whose filter is already parsed, so that the two copies of the table need not each
/// validate it.
pub(super) enum TableOp {
    Route(TopicFilter, Option<Arc<RouteEntry>>),
    Learnt(TopicFilter, u16, Option<Wanted>),
    Link(u16, Option<(Arc<str>, bool)>),
    Applied(u64),
    /// Replaces the whole table.
    Whole(Box<Table>),
}

impl TableOp {
    /// Converts a view operation. Returns `None` for an invalid filter, which the state never
    /// emits.
    pub(super) fn from_view(op: ViewOp) -> Option<Self> {
        Some(match op {
            ViewOp::Route { filter, entry } => Self::Route(TopicFilter::new(filter).ok()?, entry),
            ViewOp::Learnt { filter, slot, wanted } => {
                Self::Learnt(TopicFilter::new(filter).ok()?, slot, wanted)
            }
            ViewOp::Link { slot, name, matched } => Self::Link(slot, Some((name, matched))),
            ViewOp::LinkGone { slot } => Self::Link(slot, None),
        })
    }
}

impl Table {
    /// Builds a table by applying `ops` to an empty one.
    pub(super) fn new(ops: impl Iterator<Item = ViewOp>, index: u64) -> Self {
        let mut table = Self { index, ..Self::default() };
        ops.filter_map(TableOp::from_view).for_each(|mut op| table.apply(&mut op));
        table
    }

    pub(super) fn len(&self) -> usize {
        self.filters.len()
    }

    pub(super) fn collect(&self, topic: &str, last: &mut LastMatch, targets: &mut Targets) {
        let (mut filters, mut groups) = (0, 0);
        self.filters.for_each_match_after(topic, last, |interest| {
            filters += 1;
            if let Some(route) = &interest.route {
                targets.nodes.extend_from_slice(route.nodes());
                for group in route.groups() {
                    // Keep the group from the last match if it is the same, because all workers
                    // would contend for its reference count.
                    if targets.groups.get(groups).is_none_or(|last| !Arc::ptr_eq(last, group)) {
                        targets.groups.truncate(groups);
                        targets.groups.push(group.clone());
                    }
                    groups += 1;
                }
            }
            targets.slots.extend_from_slice(interest.links.as_slice());
        });
        targets.groups.truncate(groups);
        if filters > 1 {
            targets.nodes.sort_unstable();
            targets.nodes.dedup();
            targets.slots.sort_unstable();
            targets.slots.dedup();
        }
        let matched = |slot: &u16| {
            let link = self.link(*slot)?;
            link.matched.then(|| link.name.clone())
        };
        if !targets.slots.is_empty() {
            let slots = &targets.slots;
            let (all, retained) = slots.split_at(slots.partition_point(|it| *it < RETAINED_ONLY));
            targets.links.extend(all.iter().filter_map(matched));
            let further = retained.iter().filter(|it| !all.contains(&(**it & !RETAINED_ONLY)));
            targets.retained_links.extend(further.filter_map(matched));
        }
        targets.index = self.index;
    }

    fn link(&self, slot: u16) -> Option<&LinkSlot> {
        self.links.get(usize::from(slot & !RETAINED_ONLY))?.as_ref()
    }

    pub(super) fn explain(&self, topic: &str) -> Vec<Explained> {
        let mut found = Vec::new();
        self.filters.for_each_match_with_filter(topic, |filter, interest| {
            let links = interest.links.as_slice().iter().filter_map(|slot| {
                let link = self.link(*slot)?;
                Some((link.name.clone(), link.matched))
            });
            found.push(Explained {
                filter: filter.clone(),
                route: interest.route.clone(),
                links: links.collect(),
            });
        });
        found.sort_by(|a, b| a.filter.cmp(&b.filter));
        found
    }

    fn edit(&mut self, filter: &TopicFilter, edit: impl FnOnce(&mut Interest)) {
        let mut old = self.filters.get_mut(filter);
        let mut interest = old.as_ref().map_or_else(Interest::default, |old| (***old).clone());
        edit(&mut interest);
        if interest.route.is_none() && interest.links.is_empty() {
            self.filters.remove(filter);
            return;
        }
        let interest = self.pool.share(interest);
        match &mut old {
            Some(old) => **old = interest,
            None => drop(self.filters.insert(filter.clone(), interest)),
        }
    }

    fn apply(&mut self, op: &mut TableOp) {
        match op {
            TableOp::Route(filter, entry) => {
                self.edit(filter, |interest| interest.route = entry.clone());
            }
            TableOp::Learnt(filter, slot, wanted) => self.edit(filter, |interest| {
                for (slot, kind) in
                    [(*slot, Wanted::All), (*slot | RETAINED_ONLY, Wanted::Retained)]
                {
                    match *wanted == Some(kind) {
                        true => interest.links.insert(slot),
                        false => interest.links.remove(slot),
                    };
                }
            }),
            TableOp::Link(slot, link) => {
                let at = usize::from(*slot);
                if self.links.len() <= at {
                    self.links.resize(at + 1, None);
                }
                self.links[at] = link.clone().map(|(name, matched)| LinkSlot { name, matched });
            }
            TableOp::Applied(index) => self.index = *index,
            TableOp::Whole(table) => self.clone_from(table),
        }
    }
}

impl Absorb<TableOp> for Table {
    fn absorb_first(&mut self, op: &mut TableOp, _: &Self) {
        self.apply(op);
    }

    fn absorb_second(&mut self, mut op: TableOp, _: &Self) {
        match op {
            TableOp::Whole(table) => *self = *table,
            _ => self.apply(&mut op),
        }
    }

    fn sync_with(&mut self, first: &Self) {
        self.clone_from(first);
    }
}
