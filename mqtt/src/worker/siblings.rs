//! The running workers of this thread, one for each home that the node serves. A connection is
//! accepted by the front's worker, and continues with that of its home without changing threads.

use std::cell::RefCell;

use hashbrown::HashMap;
use rand::seq::SliceRandom as _;
use spanmq_state::NodeId;
use spanmq_topic::SharedFilter;

use super::WorkerCell;
use super::mail::Mail;
use crate::mailbox::Mailbox;

thread_local! {
    static WORKERS: RefCell<HashMap<NodeId, WorkerCell>> = RefCell::default();
}

/// Keeps a worker listed. A later worker of the same home replaces it.
pub(super) struct Registered<'a>(NodeId, &'a WorkerCell);

pub(super) fn register(worker: &WorkerCell) -> Registered<'_> {
    let home = worker.borrow().shared.ports.identity.node;
    WORKERS.with_borrow_mut(|all| all.insert(home, worker.clone()));
    Registered(home, worker)
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        // Ignore an error: the thread is ending, and has dropped the list already.
        let _ = WORKERS.try_with(|all| {
            all.borrow_mut().retain(|home, it| *home != self.0 || !std::rc::Rc::ptr_eq(it, self.1));
        });
    }
}

pub(crate) fn of(home: NodeId) -> Option<WorkerCell> {
    WORKERS.with_borrow(|all| all.get(&home).cloned())
}

/// Whether this node serves the home.
pub(super) fn is_local(home: NodeId) -> bool {
    WORKERS.with_borrow(|all| all.contains_key(&home))
}

/// The workers of this node's other homes that have online members of a group, in random order.
#[cold]
pub(super) fn with_members(filter: &SharedFilter) -> Vec<Mailbox<Mail>> {
    let (mut found, mut shares) = (Vec::new(), Vec::new());
    WORKERS.with_borrow(|all| {
        // Only the calling worker is borrowed.
        let others = all.values().filter_map(|it| it.try_borrow().ok());
        for other in others.filter(|it| it.view.has_online_besides(filter, u64::MAX)) {
            other.view.members(filter, &mut shares);
            let online = shares.iter().filter(|(_, members)| *members > 0);
            found.extend(online.map(|(worker, _)| other.shared.workers[*worker as usize].clone()));
        }
    });
    found.shuffle(&mut rand::rng());
    found
}
