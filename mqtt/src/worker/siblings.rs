//! The running workers of this thread, one for each home that the node serves. A connection is
//! accepted by the front's worker, and continues with that of its home without changing threads.

use std::cell::RefCell;
use std::rc::Rc;

use hashbrown::HashMap;
use rand::seq::SliceRandom as _;
use spanmq_state::NodeId;
use spanmq_topic::SharedFilter;

use super::WorkerCell;
use super::mail::Mail;
use crate::mailbox::Mailbox;

/// The list of one thread. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Siblings(Rc<RefCell<HashMap<NodeId, WorkerCell>>>);

/// Keeps a worker listed. A later worker of the same home replaces it.
pub(super) struct Registered<'a>(Siblings, NodeId, &'a WorkerCell);

pub(super) fn register(worker: &WorkerCell) -> Registered<'_> {
    let (siblings, home) = {
        let worker = worker.borrow();
        (worker.siblings.clone(), worker.shared.ports.identity.node)
    };
    siblings.0.borrow_mut().insert(home, worker.clone());
    Registered(siblings, home, worker)
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.0.0.borrow_mut().retain(|home, it| *home != self.1 || !Rc::ptr_eq(it, self.2));
    }
}

impl Siblings {
    pub(crate) fn of(&self, home: NodeId) -> Option<WorkerCell> {
        self.0.borrow().get(&home).cloned()
    }

    /// Whether this node serves the home.
    pub(super) fn is_local(&self, home: NodeId) -> bool {
        self.0.borrow().contains_key(&home)
    }

    /// The workers of this node's other homes that have online members of a group, in random order.
    #[cold]
    pub(super) fn with_members(&self, filter: &SharedFilter) -> Vec<Mailbox<Mail>> {
        let (all, mut found, mut shares) = (self.0.borrow(), Vec::new(), Vec::new());
        // Only the calling worker is borrowed.
        let others = all.values().filter_map(|it| it.try_borrow().ok());
        for other in others.filter(|it| it.view.has_online_besides(filter, u64::MAX)) {
            other.view.members(filter, &mut shares);
            let online = shares.iter().filter(|(_, members)| *members > 0);
            found.extend(online.map(|(worker, _)| other.shared.workers[*worker as usize].clone()));
        }
        found.shuffle(&mut rand::rng());
        found
    }
}
