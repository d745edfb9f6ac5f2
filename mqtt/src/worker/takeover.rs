//! A session moves to another worker of this node without missing or repeating a message.
//!
//! 1. The old worker closes the connection and notes which messages the session still gets.
//! 2. A barrier of each worker, behind all it has sent, comes to the new worker: a message that
//!    was sent to both and comes to the new one from now on is noted by the old one. (The new
//!    worker may be known for the same filters already, through other clients.)
//! 3. The new worker takes the subscriptions and buffers what it gets for them.
//! 4. When publishers see the new worker, barriers go to the old one. After these it gets nothing
//!    that the new one does not get too.
//! 5. The session moves; the buffer follows, but for what the session has got already.
//! 6. A last barrier to the new worker: behind it no copy of what was noted comes any more.
//!
//! Order per publisher holds: what was sent to the old worker comes before the buffer.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_session::{
    MatchedOptions, Message, MessageId, Session, SessionExpiry, SessionExport, SessionMeta,
};
use spanmq_state::Epoch;
use tokio::sync::oneshot;

use super::Worker;
use super::clients::Place;
use super::close_reason::Close;
use super::mail::SlotKey;
use super::slot::{Buffer, Slot, Subscriptions};
use super::timers::Due;
use crate::ports::{BUSY, Client, Outcome};

/// Ids noted for one move at most. More would mean a move that never ended; then a message may
/// come twice.
const NOTED_MAX: usize = 65_536;
/// Messages buffered for one move at most; more are refused.
const BUFFERED_MAX: usize = 10_000;

/// A session that has left its old worker.
pub(crate) struct Transfer {
    pub(crate) export: Box<SessionExport>,
    /// What it got while it was moving.
    pub(crate) seen: HashSet<MessageId>,
}

impl Worker {
    /// Step 1, on the old worker.
    pub(crate) fn freeze(&mut self, client_id: &str) -> Option<Subscriptions> {
        let place = self.shared.clients.place(client_id)?;
        if place.worker != self.id {
            return None;
        }
        self.close(place.key, Close::taken_over(false));
        let slot = self.slots.get_mut(place.key)?;
        // It may be frozen already, for a claim that a later one has made void.
        slot.frozen.get_or_insert_default();
        // In case the claimant never takes it.
        slot.ends_at = slot.session.meta().expiry.ends_at(self.now);
        if let Some(at) = slot.ends_at {
            self.timers.add(at, place.key, Due::SessionEnd);
        }
        let subscriptions = slot.session.subscriptions();
        Some(subscriptions.map(|(filter, options)| (filter.clone(), *options)).collect())
    }

    /// A session comes from another node: what it had when it was here last may lie in a copy there.
    pub(crate) fn comes_from_elsewhere(&mut self, client_id: &str) {
        self.qos2_history.forget(client_id);
    }

    /// Step 3, on the new worker: yields the place of the buffer, and the batch of route changes
    /// that makes it visible.
    pub(crate) fn expect_session(
        &mut self,
        client: &Arc<Client>,
        subscriptions: Subscriptions,
    ) -> (SlotKey, u64) {
        self.begin();
        let meta = SessionMeta {
            epoch: 0,
            owner: None,
            expiry: SessionExpiry::AtClose,
            offline_since_ms: None,
        };
        let limits = self.shared.limits.clone();
        let mut session = Session::new(client.client_id.clone(), meta, limits);
        let mut ignored = Vec::new();
        for (filter, options) in subscriptions {
            // They were accepted once; a limit that is lower now loses the last ones.
            let _ = session.subscribe(filter, options, &mut ignored);
        }
        let mut slot = Slot::new(session, client.clone());
        slot.buffer = Some(Buffer::default());
        // Links are told of persistent ones by the directory: a move is no change of interest.
        slot.transient = false;
        self.adopt(slot)
    }

    /// Waits for a batch of route changes; false: it has failed.
    pub(crate) fn when_visible(&mut self, batch: u64) -> oneshot::Receiver<bool> {
        let (tell, visible) = oneshot::channel();
        if batch <= self.routes_visible {
            let _ = tell.send(true);
        } else {
            self.route_waiters.push((batch, tell));
        }
        visible
    }

    /// Step 5, on the old worker.
    pub(crate) fn leave(&mut self, client_id: &str) -> Option<Transfer> {
        let place = self.shared.clients.place(client_id)?;
        let slot = self.slots.get_mut(place.key).filter(|_| place.worker == self.id)?;
        let seen = slot.frozen.take().unwrap_or_default();
        let export = self.give_up(client_id, true)?;
        Some(Transfer { export, seen })
    }

    /// Step 5, on the new worker: takes the buffer's place away.
    pub(crate) fn take_buffer(&mut self, key: SlotKey) -> Buffer {
        let slot = self.remove(key);
        slot.and_then(|mut slot| slot.buffer.take()).unwrap_or_default()
    }

    /// Gives the session what came for it before it did. What it has got already is passed over,
    /// now and until [`Worker::forget_seen`].
    pub(crate) fn deliver_buffered(
        &mut self,
        buffer: Buffer,
        key: SlotKey,
        seen: HashSet<MessageId>,
    ) {
        if let Some(slot) = self.slots.get_mut(key) {
            slot.seen = Some(seen);
        }
        for (message, options, ticket) in buffer.waiting {
            self.deliver_one(key.index, &message, &options, ticket);
            if let Some(ticket) = ticket {
                self.release(ticket, Outcome::Held);
            }
        }
    }

    /// No copy of what the session had got elsewhere is on its way here any more.
    pub(crate) fn forget_seen(&mut self, key: SlotKey) {
        if let Some(slot) = self.slots.get_mut(key) {
            slot.seen = None;
        }
    }

    /// The connection ended while its session was on the way: it waits here for the next one.
    pub(crate) fn keep_arrived(
        &mut self,
        buffer: SlotKey,
        client: Arc<Client>,
        epoch: Epoch,
        export: Option<Box<SessionExport>>,
        seen: HashSet<MessageId>,
    ) -> Option<SlotKey> {
        self.begin();
        let messages = export.as_ref().map(|export| export.messages.clone()).unwrap_or_default();
        let Some(session) = export.and_then(|export| self.import(*export, epoch)) else {
            self.refuse_buffered(buffer);
            return None;
        };
        Some(self.install(session, &client, &messages, buffer, seen))
    }

    /// Gives a session that has arrived its slot and what was buffered. It has no connection yet.
    pub(super) fn install(
        &mut self,
        session: Session,
        client: &Arc<Client>,
        messages: &[Arc<Message>],
        buffer: SlotKey,
        seen: HashSet<MessageId>,
    ) -> SlotKey {
        let mut slot = Slot::new(session, client.clone());
        slot.ends_at = slot.session.meta().expiry.ends_at(self.now);
        let ends_at = slot.ends_at;
        let (key, _) = self.adopt(slot);
        self.shared.clients.put(client.client_id.clone(), Place { worker: self.id, key });
        if let Some(at) = ends_at {
            self.timers.add(at, key, Due::SessionEnd);
        }
        self.journal_whole(key, messages);
        let buffer = self.take_buffer(buffer);
        self.deliver_buffered(buffer, key, seen);
        key
    }

    /// The move has failed: what was buffered is held by nobody.
    pub(crate) fn refuse_buffered(&mut self, key: SlotKey) {
        for (_, _, ticket) in self.take_buffer(key).waiting {
            if let Some(ticket) = ticket {
                self.release(ticket, Outcome::Refused(BUSY));
            }
        }
    }

    /// A delivery to a session that is not here yet. True: it went into the buffer.
    pub(super) fn buffer_delivery(
        &mut self,
        index: u32,
        message: &Arc<Message>,
        options: &MatchedOptions,
        ticket: Option<u32>,
    ) -> bool {
        let Some(buffer) = self.slots.at_mut(index).and_then(|slot| slot.buffer.as_mut()) else {
            return false;
        };
        if let Some(ticket) = ticket {
            self.tickets.hold(ticket);
        }
        if buffer.waiting.len() < BUFFERED_MAX {
            buffer.waiting.push((message.clone(), options.clone(), ticket));
        } else if let Some(ticket) = ticket {
            self.release(ticket, Outcome::Refused(BUSY));
        }
        true
    }
}

impl Slot {
    /// Notes a message that a moving session has got here.
    pub(super) fn note_seen(&mut self, id: MessageId) {
        if let Some(seen) = &mut self.frozen
            && seen.len() < NOTED_MAX
        {
            seen.insert(id);
        }
    }
}
