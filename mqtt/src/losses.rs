//! Collects the acknowledged messages that the broker and the peer queues give up (decision 95).

use parking_lot::Mutex;
use spanmq_queue::Holder;
use spanmq_queue::loss::{LossCounts, Tally};

/// One tally for each worker, so that they do not wait for each other.
pub(crate) struct Losses(Vec<Mutex<Tally>>);

impl Losses {
    pub(crate) fn new(workers: usize) -> Self {
        Self((0..workers.max(1)).map(|_| Mutex::default()).collect())
    }

    pub(crate) fn add(&self, worker: u16, holder: Holder, lost: &LossCounts) {
        self.0[usize::from(worker)].lock().add(holder, lost);
    }

    pub(crate) fn take(&self) -> Vec<Tally> {
        self.0.iter().map(|it| std::mem::take(&mut *it.lock())).collect()
    }
}
