//! Chooses the node, and on this node the worker, that receives a shared-subscription message.

use std::sync::Arc;

use hashbrown::HashMap;
use spanmq_session::{Message, Share};
use spanmq_state::{MemberCount, NodeId, SharedGroup};
use spanmq_topic::{SharedFilter, TopicFilter};

use crate::routing::balancers::{GroupBalancer, GroupBalancers};
use crate::routing::view::ViewReader;

/// Maximum number of shared groups for which a worker caches the parsed filter and the
/// load-balancing state.
const GROUPS_MAX: usize = 4_096;

/// The location of the chosen group member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Chosen {
    Node(NodeId),
    Worker(u16),
}

pub(crate) struct Chooser {
    node: NodeId,
    /// Parsed filters, keyed by the memory address of the replicated group.
    filters: HashMap<usize, (Arc<SharedGroup>, Arc<SharedFilter>)>,
    balancers: BalancerCache,
    among_homes: BalancerCache,
    // The workers and nodes among which the current message's recipient is chosen. They are fields
    // so that their allocations are reused.
    workers: Vec<Share>,
    nodes: Vec<Share>,
}

/// One worker's cache of the node's balancers, each of which spreads the messages of one shared
/// group over its members.
struct BalancerCache {
    all: Arc<GroupBalancers>,
    cached: HashMap<Arc<SharedFilter>, GroupBalancer>,
}

impl BalancerCache {
    /// Returns the group's balancer by reference. Cloning it would make workers contend on its
    /// reference count.
    fn of(&mut self, filter: &Arc<SharedFilter>) -> &GroupBalancer {
        if self.cached.len() >= GROUPS_MAX && !self.cached.contains_key(filter) {
            self.cached.clear();
        }
        self.cached.entry_ref(filter).or_insert_with(|| self.all.of(filter))
    }
}

impl Chooser {
    pub(super) fn new(node: NodeId, all: [&Arc<GroupBalancers>; 2]) -> Self {
        let [balancers, among_homes] =
            all.map(|all| BalancerCache { all: all.clone(), cached: HashMap::new() });
        let (workers, nodes) = (Vec::new(), Vec::new());
        Self { node, filters: HashMap::new(), balancers, among_homes, workers, nodes }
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

    /// Chooses among all members in the cluster. `replicated` has the member counts per node. For
    /// this node, the counts in `view` apply instead, because they are newer.
    pub(crate) fn choose(
        &mut self,
        view: &ViewReader,
        message: &Message,
        filter: &Arc<SharedFilter>,
        replicated: &[(NodeId, u32)],
    ) -> Option<Chosen> {
        view.members(filter, &mut self.workers);
        self.choose_node(view, message, filter, replicated)
    }

    /// Like [`Self::choose`], without the nodes in `tried`.
    pub(crate) fn choose_untried(
        &mut self,
        view: &ViewReader,
        message: &Message,
        filter: &Arc<SharedFilter>,
        replicated: &[(NodeId, u32)],
        tried: &[NodeId],
    ) -> Option<Chosen> {
        let left = replicated.iter().copied().filter(|(node, _)| !tried.contains(node));
        if tried.contains(&self.node) {
            self.workers.clear();
        } else {
            view.members(filter, &mut self.workers);
        }
        self.choose_node(view, message, filter, &Vec::from_iter(left))
    }

    fn choose_node(
        &mut self,
        view: &ViewReader,
        message: &Message,
        filter: &Arc<SharedFilter>,
        replicated: &[(NodeId, u32)],
    ) -> Option<Chosen> {
        let (me, workers, nodes) = (self.node, &self.workers, &mut self.nodes);
        nodes.clear();
        let mut here = workers.iter().map(|(_, members)| members).sum();
        let others = replicated.iter().filter(|(node, _)| *node != me);
        if others.clone().next().is_some() {
            // Offline members are chosen only if no member is online on any node.
            let others = others.map(|(node, count)| (*node, MemberCount::from(*count)));
            let is_online_here = here > 0 && view.has_online_besides(filter, u64::MAX);
            let any_online = is_online_here || others.clone().any(|(_, count)| count.online > 0);
            nodes.extend(
                others.map(|(node, it)| (node, if any_online { it.online } else { it.all })),
            );
            here = if any_online && !is_online_here { 0 } else { here };
        }
        nodes.insert(nodes.partition_point(|(node, _)| *node < me), (me, here));
        // All homes of this node take turns together, unless only this one has members. Even
        // then `sticky` must record its home, to keep it when a member joins in another.
        let is_joint = nodes.len() > 1 || self.balancers.all.is_sticky();
        let turns = if is_joint { &mut self.among_homes } else { &mut self.balancers };
        let mut balancer = turns.of(filter).lock();
        let node = balancer.node(nodes, message)?;
        if node != me {
            return Some(Chosen::Node(node));
        }
        if is_joint {
            drop(balancer);
            balancer = self.balancers.of(filter).lock();
        }
        u16::try_from(balancer.worker(workers, message)?).ok().map(Chosen::Worker)
    }

    /// Chooses the worker of this node that receives a message for the shared group.
    pub(crate) fn choose_worker(
        &mut self,
        view: &ViewReader,
        message: &Message,
        filter: &Arc<SharedFilter>,
    ) -> Option<u16> {
        view.members(filter, &mut self.workers);
        u16::try_from(self.balancers.of(filter).lock().worker(&self.workers, message)?).ok()
    }

    /// Chooses among the workers of this node that are not in the bit mask `passed`.
    pub(crate) fn choose_other_worker(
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
