//! Moves a session to another worker of this node without losing or duplicating a message.
//!
//! 1. The old worker closes the connection and records which messages the session still receives.
//! 2. Every worker sends a barrier to the new worker, after its pending deliveries. From then on,
//!    any message that reaches the new worker and was also sent to the old one is recorded there.
//!    (The new worker may already have routes for the same filters, through other clients.)
//! 3. The new worker adds the subscriptions and buffers their messages.
//! 4. Once the new routes are visible to publishers, barriers go to the old worker. From then on,
//!    the new worker gets every message that the old one gets.
//! 5. The session moves. The buffered messages are then delivered, except those that the session
//!    already has.
//! 6. A last barrier goes to the new worker. After it, no duplicate of a recorded message can
//!    arrive.
//!
//! Order per publisher is preserved: messages sent to the old worker precede the buffered ones.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_session::{MessageId, Session, SessionExpiry, SessionMeta};
use spanmq_state::Epoch;

use super::Partition;
use crate::ports::Client;
use crate::worker::context::WorkerCx;
use crate::worker::handlers::{directory, suspension};
use crate::worker::mail::SlotKey;
use crate::worker::slot::{Buffer, Detached, Residence, Slot, Subscriptions};
use crate::worker::timers::Due;

/// A session that has left its old worker.
pub(crate) struct Transfer {
    pub(crate) export: Box<Detached>,
    /// IDs of the messages that the session received on its old worker during the takeover, so that
    /// the new worker can skip duplicates.
    pub(crate) seen: HashSet<MessageId>,
    /// The session's recent QoS 2 deliveries, which a publisher may still send again.
    pub(crate) qos2: Vec<(MessageId, bool)>,
}

impl Partition {
    /// Takeover step 1, on the old worker, after the connection is closed: starts to record the IDs
    /// of the messages that the session still receives. Returns the session's subscriptions.
    pub(crate) fn freeze(&mut self, worker: &mut WorkerCx, key: SlotKey) -> Option<Subscriptions> {
        let slot = self.slots.get_mut(key)?;
        slot.residence.freeze();
        // Start the expiry timer, in case the move never completes.
        slot.ends_at = slot.session.meta().expiry.ends_at(worker.now);
        if let Some(at) = slot.ends_at {
            worker.timers.add(at, key, Due::SessionEnd);
        }
        let subscriptions = slot.routed();
        Some(subscriptions.map(|(filter, options)| (filter.clone(), *options)).collect())
    }

    /// Takeover step 3, on the new worker: creates a placeholder session that buffers messages
    /// until the real one arrives. Returns its slot.
    pub(crate) fn expect_session(
        &mut self,
        client: &Arc<Client>,
        subscriptions: Subscriptions,
    ) -> SlotKey {
        let meta = SessionMeta {
            epoch: 0,
            owner: None,
            expiry: SessionExpiry::AtClose,
            offline_since_ms: None,
        };
        let limits = self.cx.limits.clone();
        let mut session = Session::new(client.client_id.clone(), meta, limits);
        let mut ignored = Vec::new();
        for (filter, options) in subscriptions {
            // Ignore errors: subscriptions beyond a since-lowered limit are left out of the
            // placeholder.
            let _ = session.subscribe(filter, options, &mut ignored);
        }
        let mut slot = Slot::new(session, client.clone());
        // A shared group must skip the placeholder as it would skip the session.
        slot.find_narrowed(&*self.cx.shared.shared.ports.authorize);
        slot.residence = Residence::Expected(Buffer::default());
        // Mark the placeholder as persistent, so that this worker does not report its subscriptions
        // to links: links read persistent subscriptions from the directory.
        slot.transient = false;
        self.cx.replayer.note_arrival();
        self.insert_unlisted(slot)
    }

    /// Takeover step 5, on the new worker: continues the session's history of QoS 2 deliveries.
    pub(crate) fn inherit_qos2(&mut self, client_id: &str, deliveries: Vec<(MessageId, bool)>) {
        for (message, repeated) in deliveries {
            self.cx.qos2_history.note(message, repeated, client_id);
        }
    }

    /// Takeover step 5, on the new worker: removes the placeholder slot and returns its buffer.
    pub(crate) fn take_buffer(&mut self, key: SlotKey) -> Buffer {
        self.cx.replayer.note_arrival();
        match self.remove(key).map(|slot| slot.residence) {
            Some(Residence::Expected(buffer)) => buffer,
            _ => Buffer::default(),
        }
    }

    /// Installs a session that arrived from another worker as offline, because the connection that
    /// requested the takeover has ended. If that fails, `buffer` remains.
    pub(crate) fn keep_arrived(
        &mut self,
        worker: &mut WorkerCx,
        buffer: SlotKey,
        client: Arc<Client>,
        epoch: Epoch,
        export: Option<Box<Detached>>,
        seen: HashSet<MessageId>,
    ) -> Option<SlotKey> {
        let Detached { session, kept } = *export?;
        let messages = Vec::from_iter(session.messages());
        let session = self.import(session, epoch)?;
        let mut slot = Slot::new(session, client);
        slot.ends_at = slot.session.meta().expiry.ends_at(worker.now);
        let ends_at = slot.ends_at;
        slot.restore(kept);
        let key = self.insert(slot);

        if let Some(at) = ends_at {
            worker.timers.add(at, key, Due::SessionEnd);
        }

        self.settle_in(worker, key, &messages, Some((buffer, seen)));
        if let Some(cx) = &mut self.at(worker, key) {
            directory::compare_subscriptions(cx);
            // The rules may have changed while no worker had the session.
            suspension::recheck_session(cx);
        }
        Some(key)
    }
}
