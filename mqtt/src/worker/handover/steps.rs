//! The worker's part in moving a session between nodes; the order of the steps is in `claimant`.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_session::reason::QUOTA_EXCEEDED;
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
use crate::worker::slot::{Handed, Slot, Subscriptions};
use crate::worker::takeover::Transfer;

impl Worker {
    /// The session's place, if it is here and older than `epoch`.
    fn older_than(&self, client_id: &str, epoch: Epoch) -> Option<SlotKey> {
        let place = self.shared.clients.place(client_id).filter(|place| place.worker == self.id)?;
        let slot = self.slots.get(place.key)?;
        (slot.session.meta().epoch < epoch).then_some(place.key)
    }

    /// Step 1, on the former owner. The session stays until [`Worker::forget_copy`].
    pub(crate) fn freeze_for(&mut self, client_id: &str, epoch: Epoch) -> Option<Subscriptions> {
        self.begin();
        let key = self.older_than(client_id, epoch)?;
        self.leave_will_to_claimant(key);
        self.freeze(client_id)
    }

    /// A node without a lease may be late by any time: the claimant has not waited for it, and has said
    /// "gone" itself. The directory keeps the will until somebody has.
    fn leave_will_to_claimant(&mut self, key: SlotKey) {
        if !self.routes.has_lease()
            && let Some(slot) = self.slots.get_mut(key)
        {
            slot.will = None;
        }
    }

    /// The claim was given up: the session waits here for its client as before.
    pub(crate) fn thaw(&mut self, client_id: &str) {
        if let Some(place) = self.shared.clients.place(client_id)
            && place.worker == self.id
            && let Some(slot) = self.slots.get_mut(place.key)
        {
            (slot.frozen, slot.handed) = (None, None);
        }
    }

    /// Step 5, on the former owner: a copy, but for messages that only the store has. `pending_sources`: nodes
    /// that may still hold something for the session.
    pub(crate) fn copy_for(
        &mut self,
        client_id: &str,
        epoch: Epoch,
        pending_sources: Vec<NodeId>,
    ) -> Option<Transfer> {
        let key = self.older_than(client_id, epoch)?;
        self.cancel_redeliveries(key);
        // Whoever completes the copy finds in the store what it names.
        self.send_store_now();
        let limits = self.shared.limits.clone();
        let slot = self.slots.get_mut(key)?;
        let seen = slot.frozen.clone().unwrap_or_default();
        let next = slot.session.next_seq();
        let export = slot.session.export();
        // An exported session takes nothing; should the claimant fail, this one goes on.
        if let Some(mut session) = rebuild(&export, limits) {
            session.number_from(next);
            slot.session = session;
        }
        slot.note_handed(Handed { epoch, pending_sources, from: next });
        Some(Transfer { export: Box::new(export), seen })
    }

    /// Behind all that this worker has routed to a node.
    pub(crate) fn send_fence(&mut self, to: NodeId, fence: Forward, done: Done<Outcomes>) {
        self.send_store();
        self.send_peers();
        // A fence passes nothing; that the journal may be a moment behind matters only to a crash
        // in this moment.
        self.send_peers_stored(u64::MAX);
        self.shared.ports.peers.forward(to, vec![fence], done);
    }

    /// Step 5, on the new owner: the session gets its place, and what was buffered. Without what
    /// the former owner left, only its subscriptions go on.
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
                // They were accepted once; a limit that is lower now loses the last ones.
                let _ = session.subscribe(filter, options, &mut ignored);
            }
            session
        });
        self.install(session, client, &messages, buffer, seen)
    }

    /// Somebody claimed the session before this node had installed it.
    pub(crate) fn drop_copy(&mut self, key: SlotKey) {
        self.begin();
        self.forget(key);
    }

    /// What a session that has just come passes over.
    pub(crate) fn take_seen(&mut self, client_id: &str) -> Option<HashSet<MessageId>> {
        let place = self.shared.clients.place(client_id).filter(|place| place.worker == self.id)?;
        self.slots.get_mut(place.key)?.seen.take()
    }

    /// The same, for its next place.
    pub(crate) fn put_seen(&mut self, key: SlotKey, seen: Option<HashSet<MessageId>>) {
        if let Some(slot) = self.slots.get_mut(key) {
            slot.seen = seen;
        }
    }

    /// What another owner of the session still lacks of what is here, if it is older than `epoch`.
    pub(crate) fn parting(&self, client_id: &str, epoch: Epoch) -> Option<Parting> {
        let slot = self.slots.get(self.older_than(client_id, epoch)?)?;
        let subscriptions = slot.session.subscriptions();
        Some(Parting {
            subscriptions: subscriptions.map(|(of, options)| (of.clone(), *options)).collect(),
            pending_sources: slot
                .handed
                .as_ref()
                .map_or_else(Vec::new, |handed| handed.pending_sources.clone()),
            // An earlier run may have given a copy away; what that lacked is not known any more.
            whole: slot.recovered && slot.handed.is_none(),
        })
    }

    /// Another node has the session, or it has ended: what is here and older than `epoch` goes.
    /// `keep`: the session goes on elsewhere, and what came behind the copy that was given away
    /// follows it. Yields what of that is still to be read from the store.
    pub(crate) fn forget_copy(
        &mut self,
        client_id: &Arc<str>,
        epoch: Epoch,
        keep: bool,
    ) -> Option<Unread> {
        self.begin();
        let key = self.older_than(client_id, epoch)?;
        self.leave_will_to_claimant(key);
        let slot = self.slots.get_mut(key)?;
        let (journaled, handed) = (slot.journaled, slot.handed.take());
        let export = self.give_up(client_id, keep);
        let unread = export.zip(handed).and_then(|(export, handed)| self.follow(*export, *handed));
        if keep && journaled && unread.is_none() {
            self.forget_in_store(client_id);
        }
        unread
    }

    /// Sees to it that what came behind the copy of a session follows it.
    fn follow(&self, mut export: SessionExport, handed: Handed) -> Option<Unread> {
        let Handed { pending_sources, from, .. } = handed;
        let client_id = export.client_id.clone();
        if !pending_sources.is_empty() {
            tracing::info!(%client_id, ?pending_sources, "a session left; these nodes may hold messages for it");
        }
        let (subscriptions, came) = (subscriptions_of(&export), queued(&export, from));
        let missing: HashSet<MessageId> = export.missing().into_iter().collect();
        export.messages.clear();
        export.ops.retain(|op| match op {
            JournalOp::Enqueued(entry) => entry.seq >= from && missing.contains(&entry.message),
            _ => false,
        });
        let unread = Unread { subscriptions, pending_sources, export };
        unread.keep(&self.shared, came);
        (!unread.export.ops.is_empty()).then_some(unread)
    }

    /// The late batch of a former owner that was unreachable when its session was taken over: into the
    /// queue, in its order, behind what came since.
    pub(crate) fn take_late(&mut self, export: &SessionExport) -> bool {
        self.begin();
        let place = self.shared.clients.place(&export.client_id);
        let Some(place) = place.filter(|place| place.worker == self.id) else { return false };
        // The next owner has its copy already.
        if self.slots.get(place.key).is_none_or(|slot| slot.handed.is_some()) {
            return false;
        }
        for (message, options) in queued(export, 0) {
            // The new owner may have had it: what comes at most once does not follow.
            if is_acknowledged(&message, &options) {
                self.deliver_one(place.key.index, &message, &options, None);
            }
        }
        true
    }

    /// A message of another node, for sessions that have left this one. True: there is one.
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
            let code = if is_lost { QUOTA_EXCEEDED } else { BUSY };
            answer_all(&self.shared, refused, Outcome::Refused(code));
        }
        wanted > 0
    }
}

/// See [`Worker::parting`].
pub(crate) struct Parting {
    pub(crate) subscriptions: Subscriptions,
    /// Nodes that may hold something for the session.
    pub(crate) pending_sources: Vec<NodeId>,
    /// It may lack everything.
    pub(crate) whole: bool,
}

/// What follows a session, and is still to be read from the store.
pub(crate) struct Unread {
    subscriptions: Subscriptions,
    pending_sources: Vec<NodeId>,
    pub(crate) export: SessionExport,
}

impl Unread {
    /// Gives `came` on to wherever the session is.
    pub(crate) fn keep(&self, shared: &Shared, mut came: Vec<(Arc<Message>, MatchedOptions)>) {
        let Self { subscriptions, pending_sources, export } = self;
        // When each node has let a fence pass, what came after the copy has come to the new owner
        // too; but what this member of a shared group was picked for came here only.
        let only_here =
            |options: &MatchedOptions| !pending_sources.is_empty() || options.shared.is_some();
        came.retain(|(message, options)| is_acknowledged(message, options) && only_here(options));
        if !pending_sources.is_empty() || !came.is_empty() {
            keep_for(
                shared,
                &export.client_id,
                subscriptions.clone(),
                pending_sources.clone(),
                came,
            );
        }
    }
}

/// Gives messages on to wherever a session is now, and what the nodes `pending_sources` bring for it.
pub(crate) fn keep_for(
    shared: &Shared,
    client_id: &Arc<str>,
    subscriptions: Subscriptions,
    pending_sources: Vec<NodeId>,
    came: Vec<(Arc<Message>, MatchedOptions)>,
) {
    let given_up = shared.late_messages.keep(client_id, subscriptions, pending_sources, came);
    answer_all(shared, given_up, Outcome::Refused(QUOTA_EXCEEDED));
}

/// What waits in an export from an entry on, as far as its messages are at hand.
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

impl Slot {
    /// A copy was given away. One for a claimant that somebody has outdone meanwhile is nobody's: what
    /// came before it is still owed to the newer one.
    pub(crate) fn note_handed(&mut self, copy: Handed) {
        if self.handed.as_ref().is_none_or(|newest| newest.epoch <= copy.epoch) {
            self.handed = Some(Box::new(copy));
        }
    }
}

/// Answers those who wait for messages that were to follow a session.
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
