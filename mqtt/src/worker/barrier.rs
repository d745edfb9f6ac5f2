//! A barrier signals when all messages that the workers have sent to one worker have arrived.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::mail::{Mail, SlotKey};
use super::{Worker, WorkerCell};
use crate::mailbox::Mailbox;

/// Counts the workers whose barrier marker has not yet reached the target worker.
pub(crate) struct Barrier {
    open: AtomicUsize,
    done: Mutex<Option<oneshot::Sender<()>>>,
}

impl Barrier {
    /// Makes every worker send a marker to worker `to`, after its pending messages for workers,
    /// peers and links. The returned receiver completes when all markers have arrived.
    pub(crate) fn raise(workers: &[Mailbox<Mail>], to: u16) -> oneshot::Receiver<()> {
        let (done, complete) = oneshot::channel();
        let open = AtomicUsize::new(workers.len());
        let barrier = Arc::new(Self { open, done: Mutex::new(Some(done)) });
        for worker in workers {
            let barrier = barrier.clone();
            worker.send(Mail::Task(Box::new(move |worker: &mut Worker| {
                worker.cx.outbox.barrier(to, barrier);
            })));
        }
        complete
    }

    /// Takeover step 6: clears the message IDs that a session remembers to detect duplicates
    /// after moving to this worker. Waits in the background until no duplicate can still be in
    /// transit.
    pub(crate) fn settle(worker: &WorkerCell, key: SlotKey) {
        let arrived = {
            let worker = worker.borrow();
            Self::raise(&worker.cx.shared.workers, worker.cx.id)
        };
        let worker = worker.clone();
        tokio::task::spawn_local(async move {
            if arrived.await.is_ok()
                && let Some(slot) = worker.borrow_mut().homes.slot_mut(key)
            {
                slot.seen = None;
            }
        });
    }

    /// Records the arrival of one worker's marker.
    pub(crate) fn reached(&self) {
        if self.open.fetch_sub(1, Ordering::AcqRel) == 1
            && let Some(done) = self.done.lock().take()
        {
            // Ignore a send error: the connection that waited to take over the session has ended.
            let _ = done.send(());
        }
    }
}
