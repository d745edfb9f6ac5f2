//! Redelivers the unacknowledged messages of a disconnected shared-group member to another member
//! (MQTT 5.0 §4.8.2): preferably on this worker, then on another worker, then on another node.
//! Those of an ended session, its *leftovers*, are routed anew.

use std::sync::Arc;

use spanmq_session::{DropReason, Message, QoS, Redispatch};
use spanmq_state::MemberCount;
use spanmq_topic::SharedFilter;

use super::disk_space::rerouted;
use super::groups::{Chosen, Dispatch};
use super::mail::{Mail, SlotKey};
use super::ticket::Owner;
use super::{Worker, lane_of};
use crate::ports::{Outcome, members_of};

impl Worker {
    pub(super) fn redeliver_shared(&mut self, key: SlotKey) {
        self.redeliver_here(key);
        self.redeliver_elsewhere(key);
    }

    /// Flushes completed redeliveries to the journal. Returns false while any are still pending.
    pub(crate) fn finish_redeliveries(&mut self) -> bool {
        self.store.flush_unawaited();
        self.flush();
        self.groups.redeliveries.is_empty() && self.groups.leftovers.is_empty()
    }

    fn redeliver_here(&mut self, key: SlotKey) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        let mut back = Vec::new();
        let table = &self.table;
        let elsewhere =
            |filter: &SharedFilter, _: &Message, _| table.has_other_member(filter, key.index);
        slot.session.reclaim_shared(elsewhere, &mut back);
        self.scratch.ops.extend(back.iter_mut().filter_map(|back| back.op.take()));
        self.journal(key);
        for Redispatch { filter, message, .. } in back {
            let tried = [u64::from(key.index)];
            if let Some((slot, options)) = self.table.pick(&filter, &message, &tried) {
                self.deliver_one(slot, &message, &options, None);
            }
        }
    }

    fn redeliver_elsewhere(&mut self, key: SlotKey) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        let persistent = slot.session.is_persistent();
        let mut targets = self.scratch.targets.take().unwrap_or_default();
        let (me, here) = (self.shared.ports.identity.node, u64::from(self.id));
        let (view, routes) = (&self.view, &mut self.routes);
        let elsewhere = |filter: &SharedFilter, message: &Message, qos: QoS| {
            // Leave a QoS 2 message with its persistent session, because a crash while passing it
            // to another member could duplicate it.
            if persistent && qos == QoS::ExactlyOnce {
                return false;
            }
            view.has_online_besides(filter, here) || {
                routes.targets(&message.topic, &mut targets);
                let mut homes = members_of(&targets, filter).iter();
                homes.any(|(home, count)| *home != me && MemberCount::from(*count).online > 0)
            }
        };
        let mut back = Vec::new();
        slot.session.reclaim_shared(elsewhere, &mut back);
        self.scratch.targets = Some(targets);
        for back in back {
            self.start_redelivery(key, back);
        }
    }

    fn start_redelivery(&mut self, key: SlotKey, back: Redispatch) {
        let (message, filter) = (rerouted(&back.message), back.filter.clone());
        let index = self.groups.redeliveries.begin(key, back);
        let ticket = self.tickets.open(Owner::Redelivery { index });
        let is_online_here = self.view.has_online_besides(&filter, self.id.into());
        if !(is_online_here && self.pass_on(&message, &filter, Some(ticket), 0)) {
            let targets = self.scratch.targets.get_or_insert_default();
            self.routes.targets(&message.topic, targets);
            let members = members_of(targets, &filter);
            let (chooser, tried) =
                (&mut self.groups.chooser, vec![self.shared.ports.identity.node]);
            let chosen = chooser.choose_untried(&self.view, &message, &filter, members, &tried);
            if let Some(to @ Chosen::Node(_)) = chosen {
                let lane = lane_of(&message.from);
                self.dispatch(Dispatch::new(&message, &filter, lane, ticket, tried), to);
            }
        }
        self.release(ticket, Outcome::NoSubscribers);
    }

    /// Handles the outcome of passing a shared-group message to another member. If that failed, the
    /// message returns to its original session.
    pub(super) fn on_redelivered(&mut self, index: u32, outcome: Outcome) {
        if let Some((key, back)) = self.groups.redeliveries.end(index) {
            self.settle(key, back, outcome == Outcome::Held);
        }
    }

    /// Gives a session that is about to move the shared-group messages back that are still being
    /// passed to other members. Its next owner rewrites the journal without them, so a crash would
    /// otherwise lose them. If another member still accepts such a message, it is delivered twice.
    pub(super) fn cancel_redeliveries(&mut self, key: SlotKey) {
        for back in self.groups.redeliveries.cancel(key) {
            self.settle(key, back, false);
        }
    }

    fn settle(&mut self, key: SlotKey, back: Redispatch, taken: bool) {
        if !taken && !self.put_back(key, &back) {
            self.shared.metrics.count_drop(DropReason::Offline);
        }
        if self.slots.get(key).is_some() {
            self.scratch.ops.extend(back.op);
            self.journal(key);
        }
    }

    fn put_back(&mut self, key: SlotKey, back: &Redispatch) -> bool {
        let options = self.table.options_of(key.index, &back.filter);
        let (Some(options), Some(_)) = (options, self.slots.get(key)) else { return false };
        self.deliver_one(key.index, &back.message, &options, None);
        true
    }

    /// Collects the shared-group messages of an ended session. Call it before the session is
    /// removed.
    pub(super) fn keep_leftovers(&mut self, key: SlotKey) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        let (mut in_memory, spilled) = (Vec::new(), slot.session.spilled_shared());
        slot.session.reclaim_shared(|_, _, _| true, &mut in_memory);
        in_memory.into_iter().for_each(|it| self.add_leftover(it.filter, Some(it.message)));
        if spilled.is_empty() || !self.store.is_enabled() {
            return;
        }
        self.groups.leftovers.begin_load();
        let (mailbox, (filters, ids)): (_, (Vec<_>, Vec<_>)) =
            (self.mailbox().clone(), spilled.into_iter().unzip());
        self.store.load(ids, move |messages| {
            mailbox.send(Mail::Task(Box::new(move |worker| {
                worker.groups.leftovers.end_load();
                for (filter, (_, message)) in filters.into_iter().zip(messages) {
                    worker.add_leftover(filter, message);
                }
            })));
        });
    }

    fn add_leftover(&mut self, filter: Arc<SharedFilter>, message: Option<Arc<Message>>) {
        match self.groups.leftovers.push(filter, message) {
            Ok(()) => self.flusher.arm(),
            Err(reason) => self.shared.metrics.count_drop(reason),
        }
    }

    /// Routes the undelivered shared-group messages of ended sessions to other members, up to the
    /// in-flight limit. Those sessions must already be removed from the node's routes.
    pub(super) fn route_leftovers(&mut self) {
        for _ in 0..self.groups.leftovers.room() {
            let Some((filter, message)) = self.groups.leftovers.pop() else { return };
            let message = rerouted(&message);
            let ticket = self.tickets.open(Owner::Leftover);
            let mut targets = self.scratch.targets.take().unwrap_or_default();
            self.routes.targets(&message.topic, &mut targets);
            let (members, lane) = (members_of(&targets, &filter), lane_of(&message.from));
            let matched = self.route_group(&message, &filter, members, lane, Some(ticket));
            self.scratch.targets = Some(targets);
            self.release(ticket, matched.outcome());
        }
    }

    pub(super) fn on_leftover_routed(&mut self, outcome: Outcome) {
        if let Some(reason) = self.groups.leftovers.on_outcome(outcome) {
            self.shared.metrics.count_drop(reason);
        }
        if self.groups.leftovers.has_waiting() {
            self.flusher.arm();
        }
    }
}
