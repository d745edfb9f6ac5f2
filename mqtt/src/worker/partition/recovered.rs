//! The life of a partition: restores its sessions from the journal, starts to write to that, and
//! frees the sessions at the end.

use std::sync::Arc;

use spanmq_session::{ProtocolVersion, Session};
use tokio::sync::oneshot;

use super::Partition;
use crate::lifetimes::limits_for;
use crate::ports::{Client, KnownSession};
use crate::routing::visibility::RouteOutcome;
use crate::session_store::{Update, Updates};
use crate::worker::context::WorkerCx;
use crate::worker::handlers::{directory, leftovers, recovery, suspension};
use crate::worker::mail::SlotKey;
use crate::worker::slot::Slot;
use crate::worker::store_gate::StoreGate;

/// How many sessions of an ended home are freed before the other tasks of the thread run.
const FREED_AT_ONCE: usize = 256;

impl Partition {
    /// Applies journal updates to a standby's sessions and routes.
    pub(crate) fn recover(&mut self, worker: &mut WorkerCx, updates: Updates) {
        for (client_id, update) in updates {
            let before = self.key_of(&client_id);
            match update {
                Update::Queue(ops) => {
                    if let Some(slot) = before.and_then(|key| self.slots.get_mut(key)) {
                        slot.session.replay_queue(ops);
                    }
                    continue;
                }
                Update::Volatile(volatile, messages) => {
                    if let Some(mut cx) = before.and_then(|key| self.at(worker, key)) {
                        recovery::restore(&mut cx, *volatile, &messages);
                    }
                    continue;
                }
                Update::Leftovers(queue) => {
                    leftovers::restore(worker, &mut self.cx, client_id, queue);
                    continue;
                }
                Update::Whole(recovered) => {
                    self.insert_recovered(recovered.session, recovered.is_written);
                }
                Update::Ended => {}
            }
            // Remove the session's previous state only after adding the new one, so that routes
            // used by both stay in place.
            before.and_then(|key| self.remove(key));
        }
        self.cx.send_routes();
    }

    /// Adds a session from a backup, which the directory has already.
    pub(crate) fn insert_restored(
        &mut self,
        worker: &mut WorkerCx,
        known: KnownSession,
        checks_rules: bool,
    ) {
        let session =
            self.session_from_directory(&known.client_id, known.meta, &known.subscriptions);
        let key = self.insert_recovered(session, false);
        let Some(cx) = &mut self.at(worker, key) else { return };
        cx.journal_whole(&[]);
        recovery::continue_timers(cx);
        directory::repair_subscriptions(cx, &known.subscriptions);
        if checks_rules {
            suspension::recheck_recovered(cx);
        }
    }

    /// Tells whether the sessions that were added so far are in the journal, and their routes visible.
    pub(crate) fn when_restored(&mut self) -> impl Future<Output = bool> + Send + use<> {
        let ((reply, routed), batch) = (oneshot::channel(), self.cx.route_barrier());
        self.cx.restore_waits.hold_suback(batch, reply);
        let stored = self.cx.store.when_all_stored();
        async move { routed.await == Ok(RouteOutcome::Visible) && stored.await == Ok(true) }
    }

    fn insert_recovered(&mut self, mut session: Session, is_written: bool) -> SlotKey {
        session.set_limits(limits_for(session.client_id(), &self.cx.limits));
        let client_id = session.client_id().clone();
        tracing::debug!(
            ?client_id,
            worker = self.cx.worker,
            epoch = session.meta().epoch,
            in_flight = session.in_flight(),
            waiting = session.inbox_messages() + session.spilled_messages(),
            "a session was recovered"
        );
        let owner = session.meta().owner.clone().unwrap_or_else(|| "".into());
        let username = self.cx.shared.shared.ports.authenticate.username(&owner);
        let mut slot = Slot::new(session, Arc::new(unknown_client(&client_id, owner, username)));
        (slot.journaled, slot.recovered) = (is_written, true);
        self.insert(slot)
    }

    /// Ends the standby. All partitions of the home must do so before any of them routes a message.
    pub(crate) fn end_recovery(&mut self, is_journaled: bool) {
        self.cx.is_running = true;
        self.cx.replayer.note_arrival();
        if is_journaled {
            self.cx.store.enable(&self.cx.shared.store);
        }
        for slot in self.slots.iter_mut().filter(|it| !it.journaled) {
            self.cx.store.journal_whole(slot, &[]);
        }
    }

    /// Writes all persistent sessions to the journal, if this partition has not used it so far. The
    /// result tells whether that succeeded, and is `None` until an earlier failure is repaired.
    pub(crate) fn start_journal(&mut self) -> Option<oneshot::Receiver<bool>> {
        if self.cx.store.enable(&self.cx.shared.store) {
            self.slots.iter_mut().for_each(|slot| self.cx.store.journal_all(slot));
        }
        let stored = self.cx.store.when_stored();
        (!self.cx.store.has_unsaved()).then_some(stored)
    }

    /// Frees a removed partition in the background.
    pub(crate) fn free_later(mut self: Box<Self>, worker: &WorkerCx) {
        // Wake the tasks that wait for the journal.
        self.cx.store = StoreGate::new(worker.id, None, worker.flusher.clone());
        tokio::task::spawn_local(self.free());
    }

    async fn free(mut self: Box<Self>) {
        for keys in self.slots.keys(|_| true).chunks(FREED_AT_ONCE) {
            keys.iter().for_each(|key| drop(self.take_slot(*key)));
            tokio::task::yield_now().await;
        }
    }
}

/// A placeholder for the client of a recovered session until it reconnects. It has just enough data
/// to identify the session's owner.
fn unknown_client(client_id: &Arc<str>, principal: Arc<str>, username: Option<Arc<str>>) -> Client {
    Client {
        client_id: client_id.clone(),
        username,
        cert_cn: None,
        peer: None,
        listener: "".into(),
        zone: "default".into(),
        version: ProtocolVersion::V5,
        principal,
        is_superuser: false,
        cert_subject: None,
        listener_port: 0,
        grant: None,
        login: None,
    }
}
