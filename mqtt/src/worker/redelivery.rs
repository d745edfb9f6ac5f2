//! Redelivers the unacknowledged messages of a disconnected shared-group member to another member
//! (MQTT 5.0 §4.8.2): preferably on this worker, then on another worker, then on another node.
//! Those of an ended session, its *leftovers*, are routed anew.

use std::sync::Arc;

use spanmq_session::{DropReason, Message, QoS, Redispatch};
use spanmq_state::MemberCount;
use spanmq_topic::SharedFilter;

use super::disk_space::rerouted;
use super::groups::Dispatch;
use super::mail::HomeKey;
use super::mail::{Mail, SlotKey};
use super::partition::Partition;
use super::source::Source;
use super::ticket::Owner;
use super::{Worker, lane_of};
use crate::ports::{Outcome, members_of};

impl Worker {
    pub(super) fn redeliver_shared(&mut self, key: SlotKey) {
        self.redeliver_here(key);
        self.redeliver_elsewhere(key);
    }

    /// Flushes a home's completed redeliveries to the journal. Returns false while any are pending.
    pub(crate) fn finish_redeliveries(&mut self, home: HomeKey) -> bool {
        self.homes.get_mut(home).into_iter().for_each(|it| it.store.flush_unawaited());
        self.flush();
        self.homes
            .get(home)
            .is_none_or(|it| it.groups.redeliveries.is_empty() && it.groups.leftovers.is_empty())
    }

    fn redeliver_here(&mut self, key: SlotKey) {
        let Some(Partition { slots, table, .. }) = self.homes.get_mut(key.home) else { return };
        let Some(slot) = slots.get_mut(key) else { return };
        let mut back = Vec::new();
        let elsewhere =
            |filter: &SharedFilter, _: &Message, _| table.has_other_member(filter, key.index);
        slot.session.reclaim_shared(elsewhere, &mut back);
        self.scratch.ops.extend(back.iter_mut().filter_map(|back| back.op.take()));
        self.journal(key);
        for Redispatch { filter, message, .. } in back {
            let (partition, tried) = (self.homes.get_mut(key.home), [u64::from(key.index)]);
            if let Some((slot, options)) =
                partition.and_then(|it| it.table.pick(&filter, &message, &tried))
            {
                self.deliver_one((key.home, slot), &message, &options, None);
            }
        }
    }

    fn redeliver_elsewhere(&mut self, key: SlotKey) {
        let Some(Partition { slots, view, id, .. }) = self.homes.get_mut(key.home) else { return };
        let Some(slot) = slots.get_mut(key) else { return };
        let (persistent, targets) =
            (slot.session.is_persistent(), self.scratch.targets.get_or_insert_default());
        let elsewhere = |filter: &SharedFilter, message: &Message, qos: QoS| {
            // Leave a QoS 2 message with its persistent session, because a crash while passing it
            // to another member could duplicate it.
            if persistent && qos == QoS::ExactlyOnce {
                return false;
            }
            view.has_online_besides(filter, self.id.into()) || {
                self.routes.targets(&message.topic, targets);
                let mut homes = members_of(targets, filter).iter();
                homes.any(|(home, count)| home != id && MemberCount::from(*count).online > 0)
            }
        };
        let mut back = Vec::new();
        slot.session.reclaim_shared(elsewhere, &mut back);
        for back in back {
            self.start_redelivery(key, back);
        }
    }

    fn start_redelivery(&mut self, key: SlotKey, back: Redispatch) {
        let (home, Some(partition)) = (key.home, self.homes.get_mut(key.home)) else { return };
        let (message, filter, tried) =
            (rerouted(&back.message), back.filter.clone(), [partition.id]);
        let index = partition.groups.redeliveries.begin(key, back);
        let ticket = self.tickets.open(Owner::Redelivery { home, index });
        let is_online_here = partition.view.has_online_besides(&filter, self.id.into());
        if !(is_online_here && self.pass_on(home, &message, &filter, Some(ticket), 0)) {
            let targets = self.scratch.targets.get_or_insert_default();
            self.routes.targets(&message.topic, targets);
            if let Some(to) =
                self.chooser.choose(None, &message, &filter, (members_of(targets, &filter), &tried))
            {
                let source = Source::new(home, lane_of(&message.from));
                self.dispatch(Dispatch::new(&message, &filter, source, ticket, tried.into()), to);
            }
        }
        self.release(ticket, Outcome::NoSubscribers);
    }

    /// Handles the outcome of passing a shared-group message to another member. If that failed, the
    /// message returns to its original session.
    pub(super) fn on_redelivered(&mut self, home: HomeKey, index: u32, outcome: Outcome) {
        if let Some((key, back)) =
            self.homes.get_mut(home).and_then(|it| it.groups.redeliveries.end(index))
        {
            self.settle(key, back, outcome == Outcome::Held);
        }
    }

    /// Gives a session that is about to move the shared-group messages back that are still being
    /// passed to other members. Its next owner rewrites the journal without them, so a crash would
    /// otherwise lose them. If another member still accepts such a message, it is delivered twice.
    pub(super) fn cancel_redeliveries(&mut self, key: SlotKey) {
        let Some(partition) = self.homes.get_mut(key.home) else { return };
        for back in partition.groups.redeliveries.cancel(key) {
            self.settle(key, back, false);
        }
    }

    fn settle(&mut self, key: SlotKey, back: Redispatch, taken: bool) {
        if !taken && !self.put_back(key, &back) {
            self.shared.metrics.count_drop(DropReason::Offline);
        }
        if self.homes.slot(key).is_some() {
            self.scratch.ops.extend(back.op);
            self.journal(key);
        }
    }

    fn put_back(&mut self, key: SlotKey, back: &Redispatch) -> bool {
        let options =
            self.homes.get(key.home).and_then(|it| it.table.options_of(key.index, &back.filter));
        let (Some(options), Some(_)) = (options, self.homes.slot(key)) else { return false };
        self.deliver_one((key.home, key.index), &back.message, &options, None);
        true
    }

    /// Collects the shared-group messages of an ended session. Call it before the session is
    /// removed.
    pub(super) fn keep_leftovers(&mut self, key: SlotKey) {
        let Some(slot) = self.homes.slot_mut(key) else { return };
        let (mut in_memory, spilled) = (Vec::new(), slot.session.spilled_shared());
        slot.session.reclaim_shared(|_, _, _| true, &mut in_memory);
        in_memory
            .into_iter()
            .for_each(|it| self.add_leftover(key.home, it.filter, Some(it.message)));
        if spilled.is_empty() {
            return;
        }
        let (mailbox, (filters, ids)): (_, (Vec<_>, Vec<_>)) =
            (self.mailbox().clone(), spilled.into_iter().unzip());
        let Some(partition) = self.homes.get_mut(key.home).filter(|it| it.store.is_enabled())
        else {
            return;
        };
        partition.groups.leftovers.begin_load();
        partition.store.load(ids, move |messages| {
            mailbox.send(Mail::Task(Box::new(move |worker| {
                worker
                    .homes
                    .get_mut(key.home)
                    .into_iter()
                    .for_each(|it| it.groups.leftovers.end_load());
                for (filter, (_, message)) in filters.into_iter().zip(messages) {
                    worker.add_leftover(key.home, filter, message);
                }
            })));
        });
    }

    fn add_leftover(
        &mut self,
        home: HomeKey,
        filter: Arc<SharedFilter>,
        message: Option<Arc<Message>>,
    ) {
        let Some(partition) = self.homes.get_mut(home) else { return };
        match partition.groups.leftovers.push(filter, message) {
            Ok(()) => self.flusher.arm(),
            Err(reason) => self.shared.metrics.count_drop(reason),
        }
    }

    /// Routes the undelivered shared-group messages of a home's ended sessions to other members, up
    /// to the in-flight limit. Those sessions must already be removed from the home's routes.
    pub(super) fn route_leftovers(&mut self, home: HomeKey) {
        for _ in 0..self.homes.get(home).map_or(0, |it| it.groups.leftovers.room()) {
            let Some((filter, message)) =
                self.homes.get_mut(home).and_then(|it| it.groups.leftovers.pop())
            else {
                return;
            };
            let (message, source) = (rerouted(&message), Source::new(home, lane_of(&message.from)));
            let ticket = self.tickets.open(Owner::Leftover { home });
            let mut targets = self.scratch.targets.take().unwrap_or_default();
            self.routes.targets(&message.topic, &mut targets);
            let matched = self.route_group(
                &message,
                &filter,
                members_of(&targets, &filter),
                &source,
                Some(ticket),
            );
            self.scratch.targets = Some(targets);
            self.release(ticket, matched.outcome());
        }
    }

    pub(super) fn on_leftover_routed(&mut self, home: HomeKey, outcome: Outcome) {
        let Some(partition) = self.homes.get_mut(home) else { return };
        if let Some(reason) = partition.groups.leftovers.on_outcome(outcome) {
            self.shared.metrics.count_drop(reason);
        }
        if partition.groups.leftovers.has_waiting() {
            self.flusher.arm();
        }
    }
}
