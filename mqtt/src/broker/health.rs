//! What a node's health check measures in the broker, and how the broker steps aside.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::BrokerHandle;
use crate::worker::mail::Mail;
use crate::worker::{Close, WorkerCell};

impl BrokerHandle {
    /// The longest round of a journal's writer since the last call, unfinished ones included.
    #[must_use]
    pub fn take_journal_delay(&self) -> Duration {
        self.host.store.writes().take_longest()
    }

    /// How long the oldest unfinished round of a journal's writer has taken.
    #[must_use]
    pub fn journal_busy_for(&self) -> Duration {
        self.host.store.writes().running_for().unwrap_or_default()
    }

    /// Tells admission how long a sync of the Raft log takes, which no smaller load would shorten.
    pub fn note_sync_time(&self, time: Duration) {
        self.shared().admission.note_sync_time(time);
    }

    /// Like [`Self::take_journal_delay`], for the time between two periodic checks of a worker.
    #[must_use]
    pub fn take_worker_delay(&self) -> Duration {
        self.shared().checks.take_longest()
    }

    /// Whether [`Self::step_aside`] is in effect.
    #[must_use]
    pub fn is_aside(&self) -> bool {
        self.shared().is_aside()
    }

    /// Disconnects all clients and refuses new ones, or accepts them again. It does not wait for the
    /// workers, which may be what is slow.
    pub fn step_aside(&self, is_aside: bool) {
        let shared = self.shared();
        let was_aside = shared.is_aside.swap(is_aside, Ordering::AcqRel);
        shared.metrics.stepped_aside.add(i64::from(is_aside) - i64::from(was_aside));
        if is_aside && !was_aside {
            shared.workers.iter().for_each(|it| it.send(Mail::Spawn(Box::new(disconnect_all))));
        }
    }
}

fn disconnect_all(cell: WorkerCell) {
    tokio::task::spawn_local(async move {
        let mut worker = cell.borrow_mut();
        worker.cx.begin();
        let keys = worker.homes.keys(|slot| slot.conn.is_some());
        worker.relayed.close(usize::MAX, Close::moved());
        worker.close_all(&keys, Close::moved());
        worker.flush();
    });
}
