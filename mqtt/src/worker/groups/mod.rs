//! The state and decisions of shared subscriptions on one worker. The worker carries them out in
//! `group_delivery` and `redelivery`.

mod backlog;
mod chooser;
mod dispatches;
mod leftovers;
mod local;
mod redeliveries;

use self::backlog::Backlog;
use self::chooser::Chooser;
use self::dispatches::Dispatches;
use self::leftovers::Leftovers;
use self::redeliveries::Redeliveries;
use crate::worker::shared::Shared;

pub(super) use chooser::Chosen;
pub(super) use dispatches::{Attempt, Dispatch, Next};
pub(super) use local::{Preferred, preferred};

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
    pub(super) fn new(shared: &Shared) -> Self {
        let (node, balancers) =
            (shared.ports.identity.node, [&shared.balancers, &shared.home_balancers]);
        Self {
            chooser: Chooser::new(node, balancers),
            dispatches: Dispatches::new(node),
            backlog: Backlog::default(),
            redeliveries: Redeliveries::default(),
            leftovers: Leftovers::default(),
        }
    }
}

/// A message and a group for unit tests.
#[cfg(test)]
fn sample() -> (std::sync::Arc<spanmq_session::Message>, std::sync::Arc<spanmq_topic::SharedFilter>)
{
    let mut ids = crate::ids::MessageIds::new();
    let mut message = super::sys_topics::message("t".parse().unwrap(), "x".into(), &mut ids);
    message.qos = spanmq_session::QoS::AtLeastOnce;
    let filter = spanmq_topic::SharedFilter { group: "g".into(), filter: "t".parse().unwrap() };
    (std::sync::Arc::new(message), std::sync::Arc::new(filter))
}
