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

    /// Drops the local will if this node has no lease. Such a node may lag arbitrarily, so the
    /// claiming node publishes the will without waiting for it. The directory keeps the will until
    /// it has been published.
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
    /// the store. `pending_sources` are the nodes that may still hold messages for it.
    pub(crate) fn copy_for(
        &mut self,
        client_id: &str,
        epoch: Epoch,
        pending_sources: Vec<NodeId>,
    ) -> Option<Transfer> {
        let key = self.older_than(client_id, epoch)?;
        self.cancel_redeliveries(key);
        // Flush first, so that `complete` finds all spilled messages of the copy in the store.
        self.store.send_now();
        let limits = self.shared.limits.clone();
        let slot = self.slots.get_mut(key)?;
        let seen = slot.residence.received().cloned().unwrap_or_default();
        let next = slot.session.next_seq();
        let export = slot.session.export();
        // An exported session accepts no messages. Rebuild it in case the hand-over fails.
        if let Some(mut session) = rebuild(&export, limits) {
            session.number_from(next);
            slot.session = session;
        }
        slot.residence.note_copy(SentCopy { epoch, pending_sources, from: next });
        Some(Transfer { export: Box::new(export), seen })
    }

    /// Sends a fence to node `to`, after all messages that this worker has routed to it.
    pub(crate) fn send_fence(&mut self, to: NodeId, fence: Forward, done: Done<Outcomes>) {
        self.store.send_if_due();
        self.send_peers();
        // A fence must not overtake messages, so also send those that wait for the journal. Sending
        // them early matters only if the node crashes at this very moment.
        for batches in self.store.drain_peers() {
            self.outbox.forward(&self.shared, batches);
        }
        self.shared.ports.peers.forward(to, vec![fence], done);
    }

    /// Hand-over step 5, on the new owner: installs the session and delivers the buffered messages.
    /// Without a `transfer` from the former owner, only the subscriptions are restored.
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
                // Ignore errors: if the subscription limit was lowered, the last ones are lost.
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

    /// Removes and returns a newly moved session's duplicate filter: the message IDs it already
    /// has.
    pub(crate) fn take_seen(&mut self, client_id: &str) -> Option<HashSet<MessageId>> {
        let place = self.shared.clients.place(client_id).filter(|place| place.worker == self.id)?;
        self.slots.get_mut(place.key)?.seen.take()
    }

    /// Sets the duplicate filter from `take_seen` on the session's new slot.
    pub(crate) fn put_seen(&mut self, key: SlotKey, seen: Option<HashSet<MessageId>>) {
        if let Some(slot) = self.slots.get_mut(key) {
            slot.seen = seen;
        }
    }

    /// Describes the messages that the session's new owner may still lack, if the local copy is
    /// older than `epoch`.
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
            // After a restart it is unknown which messages the new owner got, so forward all.
            whole: slot.recovered && sent_copy.is_none(),
        })
    }

    /// Removes the local copy of a session that has moved or ended, if it is older than `epoch`.
    /// With `keep`, the session continues elsewhere, and messages that arrived after it was copied
    /// are forwarded. Returns those that must first be loaded from the store.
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

    /// Schedules forwarding of the messages that arrived after the session was copied.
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

    /// Appends a batch of late messages from the session's former owner to its queue, in order.
    /// That node was unreachable when the session was taken over.
    pub(crate) fn take_late(&mut self, export: &SessionExport) -> bool {
        self.begin();
        let place = self.shared.clients.place(&export.client_id);
        let Some(place) = place.filter(|place| place.worker == self.id) else { return false };
        // The session was already copied to its next owner, which would miss these messages.
        if self.slots.get(place.key).is_none_or(|slot| slot.residence.sent_copy().is_some()) {
            return false;
        }
        for (message, options) in queued(export, 0) {
            // Skip QoS 0: the new owner may already have delivered it, and it must not repeat.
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

/// The state needed to forward late messages to a moved session. See [`Worker::forwarding_state`].
pub(crate) struct ForwardingState {
    pub(crate) subscriptions: Subscriptions,
    /// Nodes that may still hold messages for the session.
    pub(crate) pending_sources: Vec<NodeId>,
    /// Whether the new owner may lack all queued messages, so that all must be forwarded.
    pub(crate) whole: bool,
}

/// Late messages for a moved session that must still be loaded from the store.
pub(crate) struct UnloadedMessages {
    subscriptions: Subscriptions,
    pending_sources: Vec<NodeId>,
    pub(crate) export: SessionExport,
}

impl UnloadedMessages {
    /// Queues the messages in `arrived` for forwarding to the session's current node.
    pub(crate) fn keep(&self, shared: &Shared, mut arrived: Vec<(Arc<Message>, MatchedOptions)>) {
        let Self { subscriptions, pending_sources, export } = self;
        // If every node's fence has arrived, the new owner also received the messages that came
        // after the copy. Shared-group messages are the exception: they were sent only here.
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

/// The queued messages of an export from sequence number `from` on, skipping those whose body is
/// not loaded.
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

/// Sends `outcome` to the tickets that wait for late messages to be forwarded.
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
