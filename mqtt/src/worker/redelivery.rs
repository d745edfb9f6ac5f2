//! Redelivers the unacknowledged messages of a disconnected shared-group member to another member
//! (MQTT 5.0 §4.8.2): preferably on this worker, then on another worker, then on another node.
//! Those of an ended session, its *leftovers*, are routed anew.

use std::sync::Arc;

use spanmq_session::{DropReason, Message, QoS, Redispatch};
use spanmq_state::MemberCount;
use spanmq_topic::SharedFilter;

use super::context::SlotCx;
use super::disk_space::rerouted;
use super::groups::Dispatch;
use super::handlers::delivery;
use super::mail::{HomeKey, Mail, SlotKey};
use super::source::Source;
use super::ticket::Owner;
use super::{Worker, lane_of};
use crate::ports::{Outcome, members_of};

impl Worker {
    pub(super) fn redeliver_shared(&mut self, key: SlotKey) {
        self.in_home(key.home, |it, worker| it.redeliver(worker, key));
        self.redeliver_elsewhere(key);
    }

    /// Whether messages of this session are on their way to other members.
    pub(crate) fn is_redelivering(&self, key: SlotKey) -> bool {
        self.homes.get(key.home).is_some_and(|it| it.cx.groups.redeliveries.has_pending(key))
    }

    /// Flushes a home's completed redeliveries to the journal. Returns false while any are pending.
    pub(crate) fn finish_redeliveries(&mut self, home: HomeKey) -> bool {
        self.homes.get_mut(home).into_iter().for_each(|it| it.cx.store.flush_unawaited());
        self.flush();
        self.homes.get(home).is_none_or(|it| {
            it.cx.groups.redeliveries.is_empty() && it.cx.groups.leftovers.is_empty()
        })
    }

    fn redeliver_elsewhere(&mut self, key: SlotKey) {
        let Some(SlotCx { slot, home, worker, .. }) = self.at(key) else { return };
        let (persistent, targets) =
            (slot.session.is_persistent(), worker.scratch.targets.get_or_insert_default());
        let elsewhere = |filter: &SharedFilter, message: &Message, qos: QoS| {
            // Leave a QoS 2 message with its persistent session, because a crash while passing it
            // to another member could duplicate it.
            if persistent && qos == QoS::ExactlyOnce {
                return false;
            }
            home.view.has_online_besides(filter, worker.id.into()) || {
                worker.routes.targets(&message.topic, targets);
                let mut homes = members_of(targets, filter).iter();
                homes.any(|(id, count)| *id != home.id && MemberCount::from(*count).online > 0)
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
            (rerouted(&back.message), back.filter.clone(), [partition.cx.id]);
        let index = partition.cx.groups.redeliveries.begin(key, back);
        let ticket = self.cx.tickets.open(Owner::Redelivery { home, index });
        let is_online_here = partition.cx.view.has_online_besides(&filter, self.cx.id.into());
        if !(is_online_here
            && partition.pass_on(&mut self.cx, &message, (&filter, 0), Some(ticket)))
        {
            let targets = self.cx.scratch.targets.get_or_insert_default();
            self.cx.routes.targets(&message.topic, targets);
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
            self.homes.get_mut(home).and_then(|it| it.cx.groups.redeliveries.end(index))
        {
            let is_taken = outcome == Outcome::Held;
            if self.handle(key, |cx| delivery::settle(cx, back, is_taken)).is_none() && !is_taken {
                self.cx.shared.metrics.count_drop(DropReason::Offline);
            }
        }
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
            (self.cx.mailbox().clone(), spilled.into_iter().unzip());
        let Some(partition) = self.homes.get_mut(key.home).filter(|it| it.cx.store.is_enabled())
        else {
            return;
        };
        partition.cx.groups.leftovers.begin_load();
        partition.cx.store.load(ids, move |messages| {
            mailbox.send(Mail::Task(Box::new(move |worker| {
                worker
                    .homes
                    .get_mut(key.home)
                    .into_iter()
                    .for_each(|it| it.cx.groups.leftovers.end_load());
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
        match partition.cx.groups.leftovers.push(filter, message) {
            Ok(()) => self.cx.flusher.arm(),
            Err(reason) => self.cx.shared.metrics.count_drop(reason),
        }
    }

    /// Routes the undelivered shared-group messages of a home's ended sessions to other members, up
    /// to the in-flight limit. Those sessions must already be removed from the home's routes.
    pub(super) fn route_leftovers(&mut self, home: HomeKey) {
        for _ in 0..self.homes.get(home).map_or(0, |it| it.cx.groups.leftovers.room()) {
            let Some((filter, message)) =
                self.homes.get_mut(home).and_then(|it| it.cx.groups.leftovers.pop())
            else {
                return;
            };
            let (message, source) = (rerouted(&message), Source::new(home, lane_of(&message.from)));
            let ticket = self.cx.tickets.open(Owner::Leftover { home });
            let mut targets = self.cx.scratch.targets.take().unwrap_or_default();
            self.cx.routes.targets(&message.topic, &mut targets);
            let matched = self.route_group(
                &message,
                &filter,
                members_of(&targets, &filter),
                &source,
                Some(ticket),
            );
            self.cx.scratch.targets = Some(targets);
            self.release(ticket, matched.outcome());
        }
    }

    pub(super) fn on_leftover_routed(&mut self, home: HomeKey, outcome: Outcome) {
        let Some(partition) = self.homes.get_mut(home) else { return };
        if let Some(reason) = partition.cx.groups.leftovers.on_outcome(outcome) {
            self.cx.shared.metrics.count_drop(reason);
        }
        if partition.cx.groups.leftovers.has_waiting() {
            self.cx.flusher.arm();
        }
    }
}
