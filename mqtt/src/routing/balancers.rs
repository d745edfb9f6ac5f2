//! The balancer (round robin, by default) of each shared group, one for all workers of the node.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use spanmq_session::{SharedBalancer, SharedStrategy};
use spanmq_topic::SharedFilter;

/// Groups whose balancer is kept; beyond, those that no worker holds begin anew.
const GROUPS_MAX: usize = 65_536;

/// The lock is held for one choice.
pub(crate) type GroupBalancer = Arc<Mutex<SharedBalancer>>;

/// All balancers of the node.
#[derive(Debug)]
pub(crate) struct GroupBalancers {
    strategy: SharedStrategy,
    seed: u64,
    balancers: Mutex<HashMap<Arc<SharedFilter>, GroupBalancer>>,
}

impl GroupBalancers {
    /// `seed`: nodes with different ones begin with different members.
    pub(crate) fn new(strategy: SharedStrategy, seed: u64) -> Self {
        Self { strategy, seed, balancers: Mutex::default() }
    }

    /// The balancer of a group. Workers keep what they ask for.
    pub(crate) fn of(&self, filter: &Arc<SharedFilter>) -> GroupBalancer {
        let mut balancers = self.balancers.lock();
        if balancers.len() >= GROUPS_MAX && !balancers.contains_key(filter) {
            balancers.retain(|_, balancer| Arc::strong_count(balancer) > 1);
        }
        let new = || Arc::new(Mutex::new(SharedBalancer::new(self.strategy, self.seed)));
        balancers.entry(filter.clone()).or_insert_with(new).clone()
    }
}
