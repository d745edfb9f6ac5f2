//! A barrier tells when all that the workers had sent to one of them has arrived.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::mail::{Mail, SlotKey};
use super::shared::Shared;
use super::{Worker, WorkerCell};
use crate::mailbox::Mailbox;

/// Counts the workers whose barrier has arrived.
pub(crate) struct Barrier {
    open: AtomicUsize,
    done: Mutex<Option<oneshot::Sender<()>>>,
}

impl Barrier {
    /// Sends the barrier through all workers to one; the receiver learns when all have arrived.
    pub(crate) fn raise(workers: &[Mailbox<Mail>], to: u16) -> oneshot::Receiver<()> {
        let (done, complete) = oneshot::channel();
        let open = AtomicUsize::new(workers.len());
        let barrier = Arc::new(Self { open, done: Mutex::new(Some(done)) });
        for worker in workers {
            let barrier = barrier.clone();
            worker.send(Mail::Task(Box::new(move |worker: &mut Worker| {
                worker.outbox.barrier(to, barrier);
            })));
        }
        complete
    }

    /// Step 6 of `takeover`: forgets what a session got elsewhere, once no copy of it is on its way.
    pub(crate) fn settle(worker: &WorkerCell, shared: &Shared, key: SlotKey) {
        let here = worker.borrow().id;
        let arrived = Self::raise(&shared.workers, here);
        let worker = worker.clone();
        tokio::task::spawn_local(async move {
            if arrived.await.is_ok() {
                worker.borrow_mut().forget_seen(key);
            }
        });
    }

    /// One worker's barrier has arrived.
    pub(crate) fn reached(&self) {
        if self.open.fetch_sub(1, Ordering::AcqRel) == 1
            && let Some(done) = self.done.lock().take()
        {
            // The claimant may have gone; then the session stays where it is.
            let _ = done.send(());
        }
    }
}
