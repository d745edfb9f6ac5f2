//! Redelivers the unacknowledged messages of a disconnected shared-group member to another member
//! (MQTT 5.0 §4.8.2): preferably on this worker, then on another worker, then on another node.

use spanmq_session::{Message, QoS, Redispatch};
use spanmq_topic::SharedFilter;

use super::mail::SlotKey;
use super::ticket::Owner;
use super::{Worker, lane_of};
use crate::ports::{Outcome, members_of};

/// A message in transit from a persistent session to a group member on another worker or node. The
/// journal keeps it until it arrives, so a crash in between can duplicate it but not lose it.
pub(super) struct Redelivery {
    key: SlotKey,
    /// The message, or `None` if the redelivery was cancelled and the session has it back.
    back: Option<Redispatch>,
}

impl Worker {
    pub(super) fn redeliver_shared(&mut self, key: SlotKey) {
        self.redeliver_here(key);
        self.redeliver_elsewhere(key);
    }

    /// Flushes completed redeliveries to the journal. Returns false while any are still pending.
    pub(crate) fn finish_redeliveries(&mut self) -> bool {
        self.flush_unawaited();
        self.flush();
        self.redeliveries.is_empty() && self.leftovers.is_empty()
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
        let mut targets = std::mem::take(&mut self.scratch.targets);
        let (me, here) = (self.shared.ports.identity.node, u64::from(self.id));
        let (view, routes) = (&self.view, &mut self.routes);
        let elsewhere = |filter: &SharedFilter, message: &Message, qos: QoS| {
            // A crash during redelivery could duplicate QoS 2, so it stays with its session.
            if persistent && qos == QoS::ExactlyOnce {
                return false;
            }
            view.has_online_besides(filter, here) || {
                routes.targets(&message.topic, &mut targets);
                members_of(&targets, filter).iter().any(|(node, _)| *node != me)
            }
        };
        let mut back = Vec::new();
        slot.session.reclaim_shared(elsewhere, &mut back);
        self.scratch.targets = targets;
        for back in back {
            self.start_redelivery(key, back);
        }
    }

    fn start_redelivery(&mut self, key: SlotKey, back: Redispatch) {
        let (message, filter) = (back.message.clone(), back.filter.clone());
        let index = self.redeliveries.insert(Redelivery { key, back: Some(back) });
        let index = u32::try_from(index).expect("fewer than 2^32 messages");
        if let Some(slot) = self.slots.get_mut(key) {
            slot.redeliveries.push(index);
        }
        let ticket = self.tickets.open(Owner::Redelivery { index });
        if !self.pass_on(&message, &filter, Some(ticket), 0) {
            let mut targets = std::mem::take(&mut self.scratch.targets);
            self.routes.targets(&message.topic, &mut targets);
            let lane = lane_of(&message.from);
            let all = members_of(&targets, &filter);
            self.pass_to_node(&message, &filter, all, lane, ticket);
            self.scratch.targets = targets;
        }
        self.release(ticket, Outcome::NoSubscribers);
    }

    /// Handles the outcome of a redelivery. If it failed, the message returns to its original
    /// session.
    pub(super) fn on_redelivered(&mut self, index: u32, outcome: Outcome) {
        let Some(Redelivery { key, back }) = self.redeliveries.try_remove(index as usize) else {
            return;
        };
        if let Some(slot) = self.slots.get_mut(key) {
            slot.redeliveries.retain(|of| *of != index);
        }
        if let Some(back) = back {
            self.settle(key, back, outcome == Outcome::Held);
        }
    }

    /// Returns pending redeliveries to a session that is about to move. Its next owner rewrites the
    /// journal without knowing of them, so a crash would otherwise lose them. If another member
    /// still accepts such a message, it is delivered twice.
    pub(super) fn cancel_redeliveries(&mut self, key: SlotKey) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        for index in std::mem::take(&mut slot.redeliveries) {
            let given = self.redeliveries.get_mut(index as usize);
            if let Some(back) = given.and_then(|given| given.back.take()) {
                self.settle(key, back, false);
            }
        }
    }

    fn settle(&mut self, key: SlotKey, back: Redispatch, taken: bool) {
        if !taken && !self.put_back(key, &back) {
            self.shared.metrics.count_drop(spanmq_session::DropReason::Offline);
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
}
