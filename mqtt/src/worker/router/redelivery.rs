//! Redelivers the unacknowledged messages of a disconnected shared-group member to another member
//! (MQTT 5.0 §4.8.2): preferably on this worker, then on another worker, then on another node.
//! Those of an ended session, its *leftovers*, are routed anew.

use spanmq_queue::loss::LossReason;
use spanmq_session::{DropReason, Message, QoS, Redispatch};
use spanmq_state::MemberCount;
use spanmq_topic::SharedFilter;
use spanmq_trace::{Cause, Kind};

use super::Router;
use super::to_homes::RouteCx;
use crate::ports::{Outcome, members_of};
use crate::worker::context::{SlotCx, WorkerCx};
use crate::worker::disk_space::rerouted;
use crate::worker::groups::Dispatch;
use crate::worker::handlers::{delivery, leftovers};
use crate::worker::lane_of;
use crate::worker::mail::{HomeKey, SlotKey};
use crate::worker::partition::{Partition, Partitions};
use crate::worker::source::Source;
use crate::worker::ticket::Owner;
use crate::worker::{losses, trace};

impl Router {
    /// Passes the shared-group messages of a persistent session that has gone offline to other members.
    pub(crate) fn redeliver(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        key: SlotKey,
    ) {
        let Some(partition) = homes.get_mut(key.home) else { return };
        partition.redeliver(worker, key);
        for back in homes.handle(worker, key, reclaim_for_elsewhere).unwrap_or_default() {
            self.start_redelivery(worker, homes, key, back);
        }
    }

    fn start_redelivery(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        key: SlotKey,
        back: Redispatch,
    ) {
        let (home, Some(partition)) = (key.home, homes.get_mut(key.home)) else { return };
        let (message, filter, tried) =
            (rerouted(&back.message), back.filter.clone(), [partition.cx.id]);
        let index = partition.cx.groups.redeliveries.begin(key, back);
        let ticket = worker.tickets.open(Owner::Redelivery { home, index });
        let is_online_here = partition.cx.view.has_online_besides(&filter, worker.id.into());
        if !(is_online_here && partition.pass_on(worker, &message, (&filter, 0), Some(ticket))) {
            let targets = worker.scratch.targets.get_or_insert_default();
            worker.routes.targets(&message.topic, targets);
            if let Some(to) = self.groups.chooser.choose(
                None,
                &message,
                &filter,
                (members_of(targets, &filter), &tried),
            ) {
                let source = Source::new(home, lane_of(&message.from));
                let dispatch = Dispatch::new(&message, &filter, source, ticket, tried.into());
                let cx = &mut RouteCx { worker, homes, local: &mut self.local };
                self.groups.dispatch(cx, dispatch, to);
            }
        }
        if let Some((_, outcome)) = worker.tickets.release(ticket, Outcome::NoSubscribers)
            && let Some(partition) = homes.get_mut(home)
        {
            partition.on_redelivered(worker, index, outcome);
        }
    }

    /// Routes the undelivered shared-group messages of a home's ended sessions to other members, up
    /// to the in-flight limit. Those sessions must already be removed from the home's routes.
    #[inline]
    pub(crate) fn route_leftovers(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        home: HomeKey,
    ) {
        let Some(cx) = homes.cx(home).filter(|it| it.groups.leftovers.has_waiting()) else {
            return;
        };
        if !cx.is_running {
            return;
        }
        leftovers::prepare_next(worker, cx);
        for _ in 0..cx.groups.leftovers.room() {
            let Some((index, (filter, message))) =
                homes.get_mut(home).and_then(|it| it.cx.groups.leftovers.pop())
            else {
                return;
            };
            let (message, source) = (rerouted(&message), Source::new(home, lane_of(&message.from)));
            let ticket = worker.tickets.open(Owner::Leftover { home, index });
            let mut targets = worker.scratch.targets.take().unwrap_or_default();
            worker.routes.targets(&message.topic, &mut targets);
            let matched = self.groups.route_group(
                &mut RouteCx { worker, homes, local: &mut self.local },
                &message,
                &filter,
                members_of(&targets, &filter),
                &source,
                Some(ticket),
            );
            worker.scratch.targets = Some(targets);
            if let Some((_, outcome)) = worker.tickets.release(ticket, matched.outcome())
                && let Some(partition) = homes.get_mut(home)
            {
                partition.on_leftover_routed(worker, index, outcome);
            }
        }
    }
}

impl Partition {
    /// Whether messages of this session are on their way to other members.
    pub(crate) fn is_redelivering(&self, key: SlotKey) -> bool {
        self.cx.groups.redeliveries.has_pending(key) || self.cx.groups.stranded.has_pending(key)
    }

    /// Schedules the journal records of completed redeliveries for the end of the tick, and starts
    /// no further ones for stranded messages or stored leftovers.
    pub(crate) fn finish_redeliveries(&mut self) {
        self.cx.groups.stranded.pause(spanmq_clock::Instant::now());
        self.cx.store.flush_unawaited();
    }

    /// Whether any redelivery or leftover has no outcome yet.
    pub(crate) fn has_redeliveries(&self) -> bool {
        !self.cx.groups.redeliveries.is_empty()
            || self.cx.groups.leftovers.is_under_way()
            || self.cx.groups.stranded.has_any_pending()
    }

    /// Handles the outcome of passing a shared-group message to another member. If that failed, the
    /// message returns to its original session.
    pub(crate) fn on_redelivered(&mut self, worker: &mut WorkerCx, index: u32, outcome: Outcome) {
        let origin = self.cx.groups.redeliveries.take_origin(index);
        let Some((key, back)) = self.cx.groups.redeliveries.end(index) else { return };
        let is_taken = outcome == Outcome::Held;
        if let Some(origin) = origin {
            return leftovers::on_redelivered(worker, &mut self.cx, (back, origin), is_taken);
        }
        match self.at(worker, key) {
            Some(mut cx) => delivery::settle(&mut cx, back, is_taken),
            None if is_taken => {}
            None => {
                worker.shared.metrics.count_drop(DropReason::Offline);
                losses::of_group_message(
                    worker,
                    (&back.message, &back.filter),
                    LossReason::NoMember,
                );
                trace::message(&back.message, Kind::Dropped, Some(Cause::NoMember));
            }
        }
    }

    pub(crate) fn on_leftover_routed(&mut self, worker: &WorkerCx, index: u32, outcome: Outcome) {
        leftovers::on_routed(worker, &mut self.cx, index, outcome);
    }
}

/// Takes the session's shared-group messages that a member on another worker or node can get.
fn reclaim_for_elsewhere(cx: &mut SlotCx<'_>) -> Vec<Redispatch> {
    let SlotCx { slot, home, worker, .. } = cx;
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
    back
}
