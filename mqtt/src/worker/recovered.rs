//! Moves sessions between a worker and journals: restores them before the worker starts to run,
//! writes them all when it starts to use its journal, and takes queues from an old journal.

use std::collections::BTreeMap;
use std::sync::Arc;

use spanmq_session::{
    JournalOp, MatchedOptions, ProtocolVersion, QoS, RetainFlag, Session, SessionExport,
};
use tokio::sync::oneshot;

use super::Worker;
use super::clients::Place;
use super::mail::SlotKey;
use super::slot::Slot;
use crate::ports::Client;
use crate::session_store::Update;

impl Worker {
    /// Applies journal updates to this worker's sessions and to the node's routes.
    pub(crate) fn recover(&mut self, updates: impl Iterator<Item = (Arc<str>, Update)>) {
        // A standby reads no mail, so it learns of a reload here.
        self.reload_limits();
        for (client_id, update) in updates {
            let before = self.shared.clients.place(&client_id).map(|place| place.key);
            match update {
                Update::Queue(ops) => {
                    if let Some(slot) = before.and_then(|key| self.slots.get_mut(key)) {
                        slot.session.replay_queue(ops);
                    }
                    continue;
                }
                Update::Volatile(volatile, messages) => {
                    if let Some(key) = before {
                        self.restore(key, *volatile, &messages);
                    }
                    continue;
                }
                Update::Whole(recovered) => {
                    self.adopt_recovered(recovered.session, recovered.is_written);
                }
                Update::Ended => {}
            }
            // Remove the session's previous state only after adding the new one, so that routes
            // used by both stay in place.
            before.and_then(|key| self.remove(key));
        }
        self.send_routes();
    }

    fn adopt_recovered(&mut self, mut session: Session, is_written: bool) {
        session.set_limits(self.limits.clone());
        let client_id = session.client_id().clone();
        tracing::debug!(
            ?client_id,
            worker = self.id,
            epoch = session.meta().epoch,
            in_flight = session.in_flight(),
            waiting = session.inbox_messages() + session.spilled_messages(),
            "a session was recovered"
        );
        let owner = session.meta().owner.clone().unwrap_or_else(|| "".into());
        let username = self.shared.ports.authenticate.username(&owner);
        let mut slot = Slot::new(session, Arc::new(unknown_client(&client_id, owner, username)));
        (slot.journaled, slot.recovered) = (is_written, true);
        let key = self.adopt(slot);
        self.shared.clients.put(client_id, Place { worker: self.id, key });
    }

    /// Starts the timers of the recovered sessions, with the time that they have left.
    pub(crate) fn end_recovery(&mut self, is_journaled: bool) {
        self.begin();
        self.reload_limits();
        if let Some(store) = self.shared.store.as_ref().filter(|_| is_journaled) {
            self.store.enable(store);
        }
        let keys: Vec<_> = self.slots.iter().map(|(key, _)| key).collect();
        for key in keys {
            if self.slots.get(key).is_some_and(|slot| !slot.journaled) {
                self.store.journal_whole(&mut self.slots, key, &[]);
            }
            self.continue_timers(key);
        }
    }

    /// Writes all persistent sessions to the journal, if this worker has not used it so far. The
    /// result tells whether that succeeded, and is `None` until an earlier failure is repaired.
    pub(crate) fn start_journal(&mut self) -> Option<oneshot::Receiver<bool>> {
        if self.shared.store.as_ref().is_some_and(|store| self.store.enable(store)) {
            let messages = |(key, slot): (_, &Slot)| (key, Vec::from_iter(slot.session.messages()));
            for (key, messages) in Vec::from_iter(self.slots.iter().map(messages)) {
                self.store.journal_whole(&mut self.slots, key, &messages);
            }
        }
        Some(self.store.when_stored()).filter(|_| !self.store.has_unsaved())
    }

    /// Appends the messages of an old queue to a session. The result tells whether they are stored.
    pub(crate) fn take_old_queue(
        &mut self,
        key: SlotKey,
        queue: &SessionExport,
    ) -> Option<oneshot::Receiver<bool>> {
        self.begin();
        self.slots.get(key).filter(|slot| !slot.unsaved)?;
        let (messages, mut last_values) = (queue.by_id(), BTreeMap::new());
        for op in &queue.ops {
            let JournalOp::Enqueued(entry) = op else { continue };
            let message = messages.get(&entry.message)?;
            if entry.qos == QoS::ExactlyOnce
                && self.shared.has_received(entry.message, &queue.client_id)
            {
                continue;
            }
            let retain = if entry.retain { RetainFlag::Set } else { RetainFlag::Clear };
            let (ids, shared) = (entry.ids.clone(), entry.shared.clone());
            let options = MatchedOptions { qos: entry.qos, retain, ids, shared };
            self.deliver_one(key.index, message, &options, None);
            if message.retain && options.shared.is_none() {
                last_values.insert(message.topic.as_str(), (message, options));
            }
        }
        for (message, options) in last_values.into_values() {
            self.correct_late_value(key, message, &options);
        }
        Some(self.store.when_stored())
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
