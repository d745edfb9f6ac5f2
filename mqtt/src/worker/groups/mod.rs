//! The state and decisions of shared subscriptions on one worker. The `router` and
//! `partition::members` carry them out.

mod backlog;
mod chooser;
mod dispatches;
mod leftovers;
mod local;
mod redeliveries;
mod seeking;
mod stranded;

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_topic::SharedFilter;

use self::backlog::Backlog;
use self::chooser::WorkerChooser;
use self::leftovers::Leftovers;
use self::redeliveries::Redeliveries;
use self::stranded::Stranded;
use crate::routing::balancers::GroupBalancers;

pub(super) use chooser::HomeChooser;
pub(super) use dispatches::{Attempt, Dispatch, Dispatches, Next};
pub(super) use leftovers::{Fate, Origin, Passed};
pub(super) use local::preferred;
pub(super) use seeking::{queue_without, resorted, seeking, served_by, sought};
pub(super) use stranded::{LISTED_MAX, Nearest, TRIES_MAX, marked, unmarked};

/// A partition's state for shared subscriptions. Each field is a stage that a message can pass
/// through, in that order, after [`HomeChooser`] and [`Dispatches`] have sent it to this home.
pub(super) struct Groups {
    /// Picks the worker that receives a shared-group message.
    pub(super) chooser: WorkerChooser,
    /// Keeps messages waiting while all members of their shared group on this node have full
    /// queues.
    pub(super) backlog: Backlog,
    /// This tick's QoS 0 messages that no member here has taken, for the node's other homes. Each
    /// holds its ticket.
    pub(super) overflow: Vec<(Arc<Message>, Arc<SharedFilter>, Option<u32>)>,
    /// This tick's QoS 0 messages that no member here may read, for any other home. Each has its
    /// [`seeking()`] address.
    pub(super) unread: Vec<(Arc<Message>, Arc<SharedFilter>)>,
    /// Passes a message to another member if its recipient disconnects without acknowledging it.
    pub(super) redeliveries: Redeliveries,
    /// Passes the queue of an offline member to online ones.
    pub(super) stranded: Stranded,
    /// Reroutes the undelivered messages of a group member whose session has ended.
    pub(super) leftovers: Leftovers,
}

impl Groups {
    pub(super) fn new(balancers: Arc<GroupBalancers>) -> Self {
        Self {
            chooser: WorkerChooser::new(balancers),
            backlog: Backlog::default(),
            overflow: Vec::new(),
            unread: Vec::new(),
            redeliveries: Redeliveries::default(),
            stranded: Stranded::default(),
            leftovers: Leftovers::default(),
        }
    }
}

/// A message and a group for unit tests.
#[cfg(test)]
pub(super) fn sample() -> (Arc<Message>, Arc<SharedFilter>) {
    let mut ids = crate::ids::MessageIds::new();
    let mut message = super::sys_topics::message("t".parse().unwrap(), "x".into(), &mut ids);
    message.qos = spanmq_session::QoS::AtLeastOnce;
    let filter = SharedFilter { group: "g".into(), filter: "t".parse().unwrap() };
    (Arc::new(message), Arc::new(filter))
}
