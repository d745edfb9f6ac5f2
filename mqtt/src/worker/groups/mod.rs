//! The state and decisions of shared subscriptions on one worker. The worker carries them out in
//! `group_delivery` and `redelivery`.

mod backlog;
mod chooser;
mod dispatches;
mod leftovers;
mod redeliveries;

use std::sync::Arc;

use spanmq_state::NodeId;

use self::backlog::Backlog;
use self::chooser::Chooser;
use self::dispatches::Dispatches;
use self::leftovers::Leftovers;
use self::redeliveries::Redeliveries;
use crate::routing::balancers::GroupBalancers;

pub(super) use chooser::Chosen;
pub(super) use dispatches::{Attempt, Dispatch, Next};

/// A worker's state for shared subscriptions. Each field is a stage that a message can pass
/// through, in that order.
pub(super) struct Groups {
    /// Picks the node, and on this node the worker, that receives a shared-group message.
    pub(super) chooser: Chooser,
    /// Tries other nodes if the chosen one does not accept the message.
    pub(super) dispatches: Dispatches,
    /// Keeps messages waiting while all members of their shared group on this node have full
    /// queues.
    pub(super) backlog: Backlog,
    /// Passes a message to another member if its recipient disconnects without acknowledging it.
    pub(super) redeliveries: Redeliveries,
    /// Reroutes the undelivered messages of a group member whose session has ended.
    pub(super) leftovers: Leftovers,
}

impl Groups {
    pub(super) fn new(node: NodeId, worker: u16, balancers: Arc<GroupBalancers>) -> Self {
        Self {
            chooser: Chooser::new(node, worker, balancers),
            dispatches: Dispatches::new(node),
            backlog: Backlog::default(),
            redeliveries: Redeliveries::default(),
            leftovers: Leftovers::default(),
        }
    }
}

/// A message and a group for unit tests.
#[cfg(test)]
fn sample() -> (Arc<spanmq_session::Message>, Arc<spanmq_topic::SharedFilter>) {
    let mut ids = crate::ids::MessageIds::new();
    let mut message = super::sys_topics::message("t".parse().unwrap(), "x".into(), &mut ids);
    message.qos = spanmq_session::QoS::AtLeastOnce;
    let filter = spanmq_topic::SharedFilter { group: "g".into(), filter: "t".parse().unwrap() };
    (Arc::new(message), Arc::new(filter))
}
