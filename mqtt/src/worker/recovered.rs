//! Moves sessions between a worker and journals: restores them before the worker starts to run,
//! writes them all when it starts to use its journal, and takes queues from an old journal.

use std::sync::Arc;
use std::time::Duration;

use spanmq_session::{
    JournalOp, MatchedOptions, ProtocolVersion, QoS, RetainFlag, Session, SessionExport,
    SessionMeta,
};
use tokio::sync::oneshot;

use super::Worker;
use super::clients::Place;
use super::mail::SlotKey;
use super::slot::Slot;
use super::timers::Due;
use crate::clock::{expiry_clock_ms, was_resumed};
use crate::ports::Client;
use crate::session_store::Update;

impl Worker {
    /// Applies journal updates to this worker's sessions and to the node's routes.
    pub(crate) fn recover(&mut self, updates: impl Iterator<Item = (Arc<str>, Update)>) {
        for (client_id, update) in updates {
            let before = self.shared.clients.place(&client_id).map(|place| place.key);
            match update {
                Update::Queue(ops) => {
                    if let Some(slot) = before.and_then(|key| self.slots.get_mut(key)) {
                        slot.session.replay_queue(ops);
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

    fn adopt_recovered(&mut self, session: Session, is_written: bool) {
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

    /// Starts the expiry timers of the recovered sessions. A session gets no timer if its offline
    /// time is unknown, because the expiry clock did not continue from the previous run. It then
    /// ends only when it expires in the directory ([`BrokerHandle::recovered_sessions`]).
    ///
    /// [`BrokerHandle::recovered_sessions`]: crate::BrokerHandle::recovered_sessions
    pub(crate) fn end_recovery(&mut self, is_journaled: bool) {
        self.begin();
        if let Some(store) = self.shared.store.as_ref().filter(|_| is_journaled) {
            self.store.enable(store);
        }
        let (now, now_ms, was_resumed) = (self.now, expiry_clock_ms(), was_resumed());
        let keys: Vec<_> = self.slots.iter().map(|(key, _)| key).collect();
        for key in keys {
            if self.slots.get(key).is_some_and(|slot| !slot.journaled) {
                self.store.journal_whole(&mut self.slots, key, &[]);
            }
            let Some(slot) = self.slots.get_mut(key) else { continue };
            let meta = slot.session.meta();
            let away_ms = match meta.offline_since_ms {
                Some(since) => was_resumed.then(|| now_ms.saturating_sub(since)),
                // Record the client as offline from now on, because it was still connected when the
                // previous run ended.
                None => {
                    let meta = SessionMeta { offline_since_ms: Some(now_ms), ..meta.clone() };
                    self.scratch.ops.push(JournalOp::Meta(meta));
                    Some(0)
                }
            };
            slot.ends_at = away_ms.and_then(|away_ms| {
                Some(
                    meta.expiry
                        .ends_at(now)?
                        .checked_sub(Duration::from_millis(away_ms))
                        .unwrap_or(now),
                )
            });
            if let Some(at) = slot.ends_at {
                self.timers.add(at, key, Due::SessionEnd);
            }
            self.journal(key);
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
        let messages = queue.by_id();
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
