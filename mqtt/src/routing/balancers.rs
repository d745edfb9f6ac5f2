//! The balancer (round robin, by default) of each shared group, one for all workers of the node.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use spanmq_session::{SharedBalancer, SharedStrategy};
use spanmq_topic::SharedFilter;

/// Maximum number of groups with a balancer. At the limit, balancers that no worker holds are
/// dropped.
const GROUPS_MAX: usize = 65_536;

/// The balancer of one shared group. The lock is held only while one member is picked.
pub(crate) type GroupBalancer = Arc<Mutex<SharedBalancer>>;

/// All balancers of the node.
#[derive(Debug)]
pub(crate) struct GroupBalancers {
    strategy: SharedStrategy,
    seed: u64,
    balancers: Mutex<HashMap<Arc<SharedFilter>, GroupBalancer>>,
}

impl GroupBalancers {
    /// `seed` makes different nodes start with different group members.
    pub(crate) fn new(strategy: SharedStrategy, seed: u64) -> Self {
        Self { strategy, seed, balancers: Mutex::default() }
    }

    pub(crate) fn is_sticky(&self) -> bool {
        self.strategy == SharedStrategy::Sticky
    }

    /// Returns the balancer of a group, creating it if needed. Workers cache the result.
    pub(crate) fn of(&self, filter: &Arc<SharedFilter>) -> GroupBalancer {
        let mut balancers = self.balancers.lock();
        if balancers.len() >= GROUPS_MAX && !balancers.contains_key(filter) {
            balancers.retain(|_, balancer| Arc::strong_count(balancer) > 1);
        }
        let new = || Arc::new(Mutex::new(SharedBalancer::new(self.strategy, self.seed)));
        balancers.entry(filter.clone()).or_insert_with(new).clone()
    }
}
