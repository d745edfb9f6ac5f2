//! The worker's part in moving a session between nodes; the order of the steps is in `claimant`.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{
    ConnectTerms, DropReason, JournalOp, MatchedOptions, Message, MessageId, Overflow, QoS,
    RetainFlag, Session, SessionExport, SessionMeta,
};
use spanmq_state::{Epoch, NodeId};

use crate::ports::{BUSY, Client, Done, Forward, Outcome, Outcomes};
use crate::worker::Worker;
use crate::worker::attach::rebuild;
use crate::worker::late_messages::is_acknowledged;
use crate::worker::mail::{Mail, SlotKey, TicketAddress};
use crate::worker::shared::Shared;
use crate::worker::slot::{SentCopy, Subscriptions};
use crate::worker::takeover::Transfer;

impl Worker {
    /// The session's slot, if it is on this worker and older than `epoch`.
    fn older_than(&self, client_id: &str, epoch: Epoch) -> Option<SlotKey> {
        let place = self.shared.clients.place(client_id).filter(|place| place.worker == self.id)?;
        let slot = self.slots.get(place.key)?;
        (slot.session.meta().epoch < epoch).then_some(place.key)
    }

    /// Hand-over step 1, on the former owner: freezes the session, which stays on this node until
    /// [`Worker::forget_copy`].
    pub(crate) fn freeze_for(&mut self, client_id: &str, epoch: Epoch) -> Option<Subscriptions> {
        self.begin();
        let key = self.older_than(client_id, epoch)?;
        self.leave_will_to_claimant(key);
        self.freeze(client_id)
    }

    /// Drops this node's copy of the client's will if this node has no lease. Such a node may lag
    /// arbitrarily, so the node that claims the session publishes the will instead, without waiting
    /// for this one. The directory keeps the will until it has been published.
    fn leave_will_to_claimant(&mut self, key: SlotKey) {
        if !self.routes.has_lease()
            && let Some(slot) = self.slots.get_mut(key)
        {
            slot.will = None;
        }
    }

    /// Unfreezes a session after the claim was abandoned, so that it stays on this worker.
    pub(crate) fn thaw(&mut self, client_id: &str) {
        if let Some(place) = self.shared.clients.place(client_id)
            && place.worker == self.id
            && let Some(slot) = self.slots.get_mut(place.key)
        {
            slot.residence.thaw();
        }
    }

    /// Hand-over step 5, on the former owner: copies the session, without the messages spilled to
    /// the store. `pending_sources` are the nodes that may not yet have sent this node all their
    /// messages for the session.
    pub(crate) fn copy_for(
        &mut self,
        client_id: &str,
        epoch: Epoch,
        pending_sources: Vec<NodeId>,
    ) -> Option<Transfer> {
        let key = self.older_than(client_id, epoch)?;
        self.cancel_redeliveries(key);
        // Flush the store's pending writes first, so that the session's spilled messages can be
        // read from the store and added to the copy.
        self.store.send_now();
        let limits = self.shared.limits.clone();
        let slot = self.slots.get_mut(key)?;
        let seen = slot.residence.received().cloned().unwrap_or_default();
        let next = slot.session.next_seq();
        let export = slot.session.export();
        // Exporting leaves the local session unable to accept messages, so rebuild it from the
        // export: it must keep working if the hand-over fails.
        if let Some(mut session) = rebuild(&export, limits) {
            session.number_from(next);
            slot.session = session;
        }
        slot.residence.note_copy(SentCopy { epoch, pending_sources, from: next });
        Some(Transfer { export: Box::new(export), seen })
    }

    /// Sends a fence (a marker message) to node `to`, after all messages that this worker has
    /// routed to that node.
    pub(crate) fn send_fence(&mut self, to: NodeId, fence: Forward, done: Done<Outcomes>) {
        self.store.send_if_due();
        self.send_peers();
        // Also send the messages that still wait for a journal write, because the fence marker must
        // not overtake them. Sending them before the write matters only if the node crashes at this
        // very moment.
        for batches in self.store.drain_peers() {
            self.outbox.forward(&self.shared, batches);
        }
        self.shared.ports.peers.forward(to, vec![fence], done);
    }

    /// Hand-over step 5, on the new owner: installs the session, and delivers the messages that
    /// were buffered for it during the move. Without a `transfer` from the former owner, only the
    /// subscriptions are restored.
    pub(crate) fn arrive(
        &mut self,
        buffer: SlotKey,
        client: &Arc<Client>,
        terms: &ConnectTerms,
        epoch: Epoch,
        transfer: Option<Transfer>,
        subscriptions: Subscriptions,
    ) -> SlotKey {
        self.begin();
        let (mut session, mut messages, mut seen) = (None, Vec::new(), HashSet::new());
        if let Some(transfer) = transfer {
            messages.clone_from(&transfer.export.messages);
            session = self.import(*transfer.export, epoch);
            seen = transfer.seen;
        }
        let session = session.unwrap_or_else(|| {
            let limits = self.shared.limits.clone();
            let meta = SessionMeta {
                epoch,
                owner: Some(client.principal.clone()),
                expiry: terms.expiry,
                offline_since_ms: None,
            };
            let mut session = Session::new(client.client_id.clone(), meta, limits);
            let mut ignored = Vec::new();
            for (filter, options) in subscriptions {
                // Ignore errors: if the subscription limit was lowered, the subscriptions beyond it
                // are dropped.
                let _ = session.subscribe(filter, options, &mut ignored);
            }
            session
        });
        self.install(session, client, &messages, buffer, seen)
    }

    /// Discards a received session because a newer claim arrived before it was installed.
    pub(crate) fn drop_copy(&mut self, key: SlotKey) {
        self.begin();
        self.forget(key);
    }

    /// Removes and returns the duplicate filter of a session that has just moved here: the IDs of
    /// the messages that the session already received on its former node.
    pub(crate) fn take_seen(&mut self, client_id: &str) -> Option<HashSet<MessageId>> {
        let place = self.shared.clients.place(client_id).filter(|place| place.worker == self.id)?;
        self.slots.get_mut(place.key)?.seen.take()
    }

    /// Gives the session's new slot its duplicate filter: the IDs of already received messages, as
    /// returned by `take_seen`.
    pub(crate) fn put_seen(&mut self, key: SlotKey, seen: Option<HashSet<MessageId>>) {
        if let Some(slot) = self.slots.get_mut(key) {
            slot.seen = seen;
        }
    }

    /// Returns what is needed to forward to a moved session the messages that its new owner may
    /// still lack. `None` unless this worker has a copy of the session that is older than `epoch`.
    pub(crate) fn forwarding_state(
        &self,
        client_id: &str,
        epoch: Epoch,
    ) -> Option<ForwardingState> {
        let slot = self.slots.get(self.older_than(client_id, epoch)?)?;
        let (subscriptions, sent_copy) = (slot.session.subscriptions(), slot.residence.sent_copy());
        Some(ForwardingState {
            subscriptions: subscriptions.map(|(of, options)| (of.clone(), *options)).collect(),
            pending_sources: sent_copy.map_or_else(Vec::new, |copy| copy.pending_sources.clone()),
            // Forward all queued messages if this node has restarted, because it no longer knows
            // which of them the new owner got.
            whole: slot.recovered && sent_copy.is_none(),
        })
    }

    /// Removes the local copy of a session that has moved or ended, if it is older than `epoch`.
    /// With `keep`, the session continues on another node, and messages that arrived here after it
    /// was copied are forwarded there. Returns the messages that must be loaded from the store
    /// before they can be forwarded.
    pub(crate) fn forget_copy(
        &mut self,
        client_id: &Arc<str>,
        epoch: Epoch,
        keep: bool,
    ) -> Option<UnloadedMessages> {
        self.begin();
        let key = self.older_than(client_id, epoch)?;
        self.leave_will_to_claimant(key);
        let slot = self.slots.get_mut(key)?;
        let (journaled, (_, sent_copy)) = (slot.journaled, slot.residence.thaw());
        let export = self.give_up(client_id, keep);
        let unread =
            export.zip(sent_copy).and_then(|(export, sent_copy)| self.follow(*export, *sent_copy));
        if keep && journaled && unread.is_none() {
            self.store.forget_now(client_id);
        }
        unread
    }

    /// Schedules forwarding to the session's new owner of the messages that arrived here after the
    /// session was copied.
    fn follow(&self, mut export: SessionExport, sent_copy: SentCopy) -> Option<UnloadedMessages> {
        let SentCopy { pending_sources, from, .. } = sent_copy;
        let client_id = export.client_id.clone();
        if !pending_sources.is_empty() {
            tracing::info!(%client_id, ?pending_sources, "a session left; these nodes may hold messages for it");
        }
        let (subscriptions, arrived) = (subscriptions_of(&export), queued(&export, from));
        let missing: HashSet<MessageId> = export.missing().into_iter().collect();
        export.messages.clear();
        export.ops.retain(|op| match op {
            JournalOp::Enqueued(entry) => entry.seq >= from && missing.contains(&entry.message),
            _ => false,
        });
        let unread = UnloadedMessages { subscriptions, pending_sources, export };
        unread.keep(&self.shared, arrived);
        (!unread.export.ops.is_empty()).then_some(unread)
    }

    /// Appends to a session's queue, in order, the messages that its former owner forwards late
    /// because that node was unreachable when the session was taken over.
    pub(crate) fn take_late(&mut self, export: &SessionExport) -> bool {
        self.begin();
        let place = self.shared.clients.place(&export.client_id);
        let Some(place) = place.filter(|place| place.worker == self.id) else { return false };
        // Refuse the messages if the session was already copied to its next owner, because that
        // copy would lack them.
        if self.slots.get(place.key).is_none_or(|slot| slot.residence.sent_copy().is_some()) {
            return false;
        }
        for (message, options) in queued(export, 0) {
            // Skip QoS 0 messages, because this node may already have delivered them, and they must
            // not be delivered twice.
            if is_acknowledged(&message, &options) {
                self.deliver_one(place.key.index, &message, &options, None);
            }
        }
        true
    }

    /// Queues a peer's message for forwarding to sessions that have moved away from this node.
    /// Returns whether any such session matches.
    pub(crate) fn take_late_message(
        &mut self,
        from: NodeId,
        message: &Arc<Message>,
        ticket: u32,
    ) -> bool {
        if message.qos == QoS::AtMostOnce {
            return false;
        }
        let (worker, tickets) = (self.id, &mut self.tickets);
        let is_here = |client_id: &str| self.shared.clients.place(client_id).is_some();
        let token = || {
            tickets.hold(ticket);
            TicketAddress { worker, ticket }
        };
        let (wanted, refused) = self.shared.late_messages.take(from, message, is_here, token);
        if !refused.is_empty() {
            let is_lost = self.shared.limits.overflow == Overflow::DropOldest;
            if is_lost {
                refused.iter().for_each(|_| self.shared.metrics.count_drop(DropReason::Evicted));
            }
            let code = if is_lost { ReasonCode::QUOTA_EXCEEDED } else { BUSY };
            answer_all(&self.shared, refused, Outcome::Refused(code));
        }
        wanted > 0
    }
}

/// The state needed to forward messages that still reach this node for a session that has moved
/// away. See [`Worker::forwarding_state`].
pub(crate) struct ForwardingState {
    pub(crate) subscriptions: Subscriptions,
    /// Nodes that may not yet have sent this node all their messages for the moved session.
    pub(crate) pending_sources: Vec<NodeId>,
    /// Whether all of the session's queued messages must be forwarded, because it is unknown which
    /// of them the new owner has.
    pub(crate) whole: bool,
}

/// Messages that must be forwarded to a session that has moved away, but whose bodies must first be
/// loaded from the store.
pub(crate) struct UnloadedMessages {
    subscriptions: Subscriptions,
    pending_sources: Vec<NodeId>,
    pub(crate) export: SessionExport,
}

impl UnloadedMessages {
    /// Queues the messages in `arrived` for forwarding to the session's current node.
    pub(crate) fn keep(&self, shared: &Shared, mut arrived: Vec<(Arc<Message>, MatchedOptions)>) {
        let Self { subscriptions, pending_sources, export } = self;
        // Forward only the messages that the new owner may lack. If all nodes have confirmed the
        // hand-over's fence, the new owner got its own copy of every message except those for
        // shared groups, which were sent only to this node.
        let only_here =
            |options: &MatchedOptions| !pending_sources.is_empty() || options.shared.is_some();
        arrived
            .retain(|(message, options)| is_acknowledged(message, options) && only_here(options));
        if !pending_sources.is_empty() || !arrived.is_empty() {
            keep_for(
                shared,
                &export.client_id,
                subscriptions.clone(),
                pending_sources.clone(),
                arrived,
            );
        }
    }
}

/// Queues messages for forwarding to a session's current node, and also forwards those that later
/// arrive from the nodes in `pending_sources`.
pub(crate) fn keep_for(
    shared: &Shared,
    client_id: &Arc<str>,
    subscriptions: Subscriptions,
    pending_sources: Vec<NodeId>,
    arrived: Vec<(Arc<Message>, MatchedOptions)>,
) {
    let given_up = shared.late_messages.keep(client_id, subscriptions, pending_sources, arrived);
    answer_all(shared, given_up, Outcome::Refused(ReasonCode::QUOTA_EXCEEDED));
}

/// The queued messages of a serialized session (`export`), from sequence number `from` on. Skips
/// messages whose body is not loaded.
pub(crate) fn queued(export: &SessionExport, from: u64) -> Vec<(Arc<Message>, MatchedOptions)> {
    let messages = export.by_id();
    let entries = export.ops.iter().filter_map(|op| match op {
        JournalOp::Enqueued(entry) if entry.seq >= from => Some(entry),
        _ => None,
    });
    let queued = entries.filter_map(|entry| {
        let retain = if entry.retain { RetainFlag::Set } else { RetainFlag::Clear };
        let options = MatchedOptions {
            qos: entry.qos,
            retain,
            ids: entry.ids.clone(),
            shared: entry.shared.clone(),
        };
        Some((messages.get(&entry.message)?.clone(), options))
    });
    queued.collect()
}

/// Reports `outcome` to the tickets in `waiting`, whose messages were waiting to be forwarded to a
/// session that has moved away.
pub(crate) fn answer_all(shared: &Shared, waiting: Vec<TicketAddress>, outcome: Outcome) {
    let mut answers = vec![Vec::new(); shared.workers.len()];
    for TicketAddress { worker, ticket } in waiting {
        answers[usize::from(worker)].push((ticket, outcome));
    }
    for (mailbox, answers) in shared.workers.iter().zip(answers) {
        if !answers.is_empty() {
            mailbox.send(Mail::Answers(answers));
        }
    }
}

pub(crate) fn subscriptions_of(export: &SessionExport) -> Subscriptions {
    let subscribed = export.ops.iter().filter_map(|op| match op {
        JournalOp::Subscribed { filter, options } => Some((filter.clone(), *options)),
        _ => None,
    });
    subscribed.collect()
}
