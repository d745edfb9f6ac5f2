//! The life of a partition: restores its sessions from the journal, starts to write to that, and
//! frees the sessions at the end.

use std::sync::Arc;

use spanmq_session::{ProtocolVersion, Session};
use tokio::sync::oneshot;

use super::Worker;
use super::context::HomeCx;
use super::handlers::recovery;
use super::home::Home;
use super::mail::HomeKey;
use super::partition::Partition;
use super::slot::Slot;
use super::store_gate::StoreGate;
use super::ticket::HOME_LEFT;
use crate::ports::Client;
use crate::session_store::{Update, Updates};

/// How many sessions of an ended home are freed before the other tasks of the thread run.
const FREED_AT_ONCE: usize = 256;

impl Partition {
    fn insert_recovered(&mut self, mut session: Session, is_written: bool) {
        session.set_limits(self.cx.limits.clone());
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
        self.insert(slot);
    }

    /// Ends the standby. All partitions of the home must do so before any of them routes a message.
    pub(crate) fn end_recovery(&mut self, is_journaled: bool) {
        self.cx.is_running = true;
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
        Some(self.cx.store.when_stored()).filter(|_| !self.cx.store.has_unsaved())
    }

    async fn free(mut self: Box<Self>) {
        for keys in self.slots.keys(|_| true).chunks(FREED_AT_ONCE) {
            keys.iter().for_each(|key| drop(self.take_slot(*key)));
            tokio::task::yield_now().await;
        }
    }
}

impl Worker {
    /// Adds an empty partition for a standby.
    pub(crate) fn add_partition(&mut self, home: Arc<Home>) {
        self.homes.insert(Partition::new(home, &self.cx));
    }

    /// Removes the partition of a standby or a fenced home, and frees it in the background.
    pub(crate) fn remove_partition(&mut self, home: HomeKey) {
        self.flush();
        let Some(mut partition) = self.homes.remove(home) else { return };
        self.cx.timers.remove_home(home);
        for ticket in partition.take_tickets() {
            self.release(ticket, HOME_LEFT);
        }
        // Wake the tasks that wait for the journal.
        partition.cx.store = StoreGate::new(self.cx.id, None, self.cx.flusher.clone());
        tokio::task::spawn_local(partition.free());
    }

    /// Applies journal updates to a standby's sessions and routes.
    pub(crate) fn recover(&mut self, home: HomeKey, updates: Updates) {
        for (client_id, update) in updates {
            let Some(partition) = self.homes.get_mut(home) else { return };
            let before = partition.key_of(&client_id);
            match update {
                Update::Queue(ops) => {
                    if let Some(slot) = before.and_then(|key| partition.slots.get_mut(key)) {
                        slot.session.replay_queue(ops);
                    }
                    continue;
                }
                Update::Volatile(volatile, messages) => {
                    if let Some(key) = before {
                        self.handle(key, |cx| recovery::restore(cx, *volatile, &messages));
                    }
                    continue;
                }
                Update::Whole(recovered) => {
                    partition.insert_recovered(recovered.session, recovered.is_written)
                }
                Update::Ended => {}
            }
            // Remove the session's previous state only after adding the new one, so that routes
            // used by both stay in place.
            before.and_then(|key| partition.remove(key));
        }
        self.homes.cx(home).into_iter().for_each(HomeCx::send_routes);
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
    }
}
