//! Chooses the home, and in that home the worker, that receives a shared-subscription message.

use std::sync::Arc;

use spanmq_hash::HashMap;
use spanmq_session::{Message, Share};
use spanmq_state::{MemberCount, SharedGroup};
use spanmq_topic::{SharedFilter, TopicFilter};

use crate::ports::HomeId;
use crate::routing::balancers::{GroupBalancer, GroupBalancers};
use crate::routing::view::ViewReader;

/// Maximum number of shared groups for which a worker caches the parsed filter and the
/// load-balancing state.
const GROUPS_MAX: usize = 4_096;

/// Chooses the home that receives a message.
pub(crate) struct HomeChooser {
    /// Parsed filters, keyed by the memory address of the replicated group.
    filters: HashMap<usize, (Arc<SharedGroup>, Arc<SharedFilter>)>,
    balancers: BalancerCache,
    /// The candidates for the current message. A field, so that its allocation is reused.
    homes: Vec<Share>,
}

/// Chooses the worker that receives a message for one home.
pub(crate) struct WorkerChooser {
    balancers: BalancerCache,
    workers: Vec<Share>,
}

/// A home of this node and its view, whose member counts are newer than the replicated ones.
pub(crate) type Near<'a> = Option<(HomeId, &'a ViewReader)>;

/// One worker's cache of the node's balancers, each of which spreads the messages of one shared
/// group over its members.
struct BalancerCache {
    all: Arc<GroupBalancers>,
    cached: HashMap<Arc<SharedFilter>, GroupBalancer>,
}

impl BalancerCache {
    fn new(all: Arc<GroupBalancers>) -> Self {
        Self { all, cached: HashMap::default() }
    }

    /// Returns the group's balancer by reference. Cloning it would make workers contend on its
    /// reference count.
    fn of(&mut self, filter: &Arc<SharedFilter>) -> &GroupBalancer {
        if self.cached.len() >= GROUPS_MAX && !self.cached.contains_key(filter) {
            self.cached.clear();
        }
        self.cached.entry_ref(filter).or_insert_with(|| self.all.of(filter))
    }
}

impl HomeChooser {
    pub(crate) fn new(balancers: Arc<GroupBalancers>) -> Self {
        Self {
            filters: HashMap::default(),
            balancers: BalancerCache::new(balancers),
            homes: Vec::new(),
        }
    }

    /// Returns the group's parsed name and filter, cached per version of the replicated group.
    pub(crate) fn filter_of(&mut self, group: &Arc<SharedGroup>) -> Option<Arc<SharedFilter>> {
        let address = Arc::as_ptr(group) as usize;
        if let Some((_, filter)) = self.filters.get(&address) {
            return Some(filter.clone());
        }
        if self.filters.len() >= GROUPS_MAX {
            self.filters.clear();
        }
        let filter = TopicFilter::new(group.filter.clone()).ok()?;
        let filter = Arc::new(SharedFilter { group: group.group.clone(), filter });
        // Keep a reference to the group, so that its address (the cache key) cannot be reused.
        self.filters.insert(address, (group.clone(), filter.clone()));
        Some(filter)
    }

    /// Whether even an only candidate must be chosen: `sticky` records its home, to keep it when a
    /// member joins in another.
    pub(crate) fn is_sticky(&self) -> bool {
        self.balancers.all.is_sticky()
    }

    /// Chooses among the homes that are not in `tried`. `replicated` has their member counts.
    pub(crate) fn choose(
        &mut self,
        near: Near<'_>,
        message: &Message,
        filter: &Arc<SharedFilter>,
        (replicated, tried): (&[(HomeId, u32)], &[HomeId]),
    ) -> Option<HomeId> {
        let near = near.map(|(home, view)| (home, view.count(filter)));
        let others = replicated.iter().filter(|(home, _)| near.is_none_or(|it| it.0 != *home));
        let counts = others.map(|(home, count)| (*home, MemberCount::from(*count))).chain(near);
        let counts = counts.filter(|(home, _)| !tried.contains(home));
        // Offline members are chosen only if no member is online in any home.
        let any_online = counts.clone().any(|(_, count)| count.online > 0);
        self.homes.clear();
        self.homes
            .extend(counts.map(|(home, it)| (home, if any_online { it.online } else { it.all })));
        self.homes.sort_unstable();
        self.balancers.of(filter).lock().node(&self.homes, message)
    }
}

impl WorkerChooser {
    pub(super) fn new(balancers: Arc<GroupBalancers>) -> Self {
        Self { balancers: BalancerCache::new(balancers), workers: Vec::new() }
    }

    /// Chooses the worker of the home that receives a message for the shared group.
    pub(crate) fn choose(
        &mut self,
        view: &ViewReader,
        message: &Message,
        filter: &Arc<SharedFilter>,
    ) -> Option<u16> {
        view.members(filter, &mut self.workers);
        u16::try_from(self.balancers.of(filter).lock().worker(&self.workers, message)?).ok()
    }

    /// Like [`Self::choose_other`], for a message that seeks a reader: offline members count once all
    /// online ones are passed. The `address` has its own turns.
    pub(crate) fn choose_next(
        &mut self,
        view: &ViewReader,
        message: &Message,
        (group, address): (&SharedFilter, &Arc<SharedFilter>),
        passed: u64,
    ) -> Option<u16> {
        view.members_besides(group, passed, &mut self.workers);
        u16::try_from(self.balancers.of(address).lock().worker(&self.workers, message)?).ok()
    }

    /// Chooses among the workers of the home that are not in the bit mask `passed`.
    pub(crate) fn choose_other(
        &mut self,
        view: &ViewReader,
        message: &Message,
        filter: &Arc<SharedFilter>,
        passed: u64,
    ) -> Option<u16> {
        view.members(filter, &mut self.workers);
        self.workers.retain(|(worker, _)| passed >> worker & 1 == 0);
        u16::try_from(self.balancers.of(filter).lock().worker(&self.workers, message)?).ok()
    }
}
