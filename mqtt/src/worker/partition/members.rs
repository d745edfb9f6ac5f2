//! Gives a shared-subscription message to one of the members that its group has in one home.
//!
//! A member with a full queue is skipped. If all on one worker are full, the message passes to
//! another worker. If all in the home are full, it waits in the group's backlog until one has space.
//! A member that may not read the message is skipped too, but the message never waits for it.

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{DropReason, Message, QoS, Redispatch};
use spanmq_state::subgroup;
use spanmq_topic::SharedFilter;
use spanmq_trace::{Cause, Kind};

use super::{Partition, Partitions};
use crate::ports::{BUSY, Outcome, members_of};
use crate::routing::group::whole_group;
use crate::worker::context::WorkerCx;
use crate::worker::groups::unmarked;
use crate::worker::handlers::delivery;
use crate::worker::mail::{Passed, SlotKey};
use crate::worker::slot::Slot;
use crate::worker::ticket::Matched;
use crate::worker::trace;

/// The result of offering a message to a group's members on this worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Offered {
    Taken,
    NoMembers,
    /// No member may read the message. Has the slot of the one that was picked.
    Denied(u32),
    /// The members that may read the message are all full.
    AllFull,
}

impl Partition {
    /// Routes a message to a member on any worker.
    pub(crate) fn route_group(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> Matched {
        match self.cx.groups.chooser.choose(&self.cx.view, message, filter) {
            Some(chosen) if chosen == worker.id => {
                self.deliver_group(worker, message, (filter, Passed::default()), ticket)
            }
            Some(chosen) => {
                worker.deliver_to(
                    (chosen, self.cx.key),
                    message,
                    Some((filter.clone(), Passed::default())),
                    ticket,
                );
                Matched::Asked
            }
            None if let Some(group) = unmarked(filter) => {
                self.deliver_stranded(worker, message, (&group, 0), ticket)
            }
            // The subgroup's members have disconnected, and nobody chooses again for QoS 0.
            None => match whole_group(filter).filter(|_| !message.qos.is_acknowledged()) {
                Some(whole) => self.route_group(worker, message, &Arc::new(whole), ticket),
                None => Matched::Nobody,
            },
        }
    }

    /// Delivers the message to one group member on this worker, or passes it to a worker that is
    /// not in `passed`. If all members are full, the message waits on this worker.
    pub(crate) fn deliver_group(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        (filter, mut passed): (&Arc<SharedFilter>, Passed),
        ticket: Option<u32>,
    ) -> Matched {
        let offered = self.offer_in_order(worker, message, filter, ticket);
        if offered == Offered::Taken {
            return Matched::Taken;
        }
        if offered == Offered::AllFull {
            passed.full = Some(worker.id);
        }
        if self.pass_on(worker, message, (filter, passed), ticket) {
            return Matched::Asked;
        }
        if let Offered::Denied(index) = offered {
            return self.pass_denied(worker, (message, index), (filter, passed), ticket);
        }
        if offered == Offered::NoMembers {
            return unmarked(filter).map_or(Matched::Nobody, |group| {
                self.deliver_stranded(worker, message, (&group, passed.workers), ticket)
            });
        }
        if !message.qos.is_acknowledged() && !self.has_all_members(worker, message, filter) {
            worker.tickets.hold(ticket);
            self.cx.groups.overflow.push((message.clone(), filter.clone(), ticket));
        } else {
            self.wait_for_space(worker, message, filter, ticket);
        }
        Matched::Asked
    }

    /// Handles a message that no member on this worker may read, such as the one in slot `index`, when
    /// no other worker with online members is left. It goes back to a worker whose members were full,
    /// or else to one with offline members. Otherwise its outcome is that of a home without members.
    #[cold]
    fn pass_denied(
        &mut self,
        worker: &mut WorkerCx,
        (message, index): (&Arc<Message>, u32),
        (filter, passed): (&Arc<SharedFilter>, Passed),
        ticket: Option<u32>,
    ) -> Matched {
        let workers = passed.workers | 1 << worker.id;
        if let Some(to) = passed.full.or_else(|| self.cx.view.worker_besides(filter, workers)) {
            let group = (filter.clone(), Passed { workers, full: None });
            worker.deliver_to((to, self.cx.key), message, Some(group), ticket);
            return Matched::Asked;
        }
        match whole_group(filter) {
            // The publisher's worker goes on with the whole group.
            Some(_) if message.qos.is_acknowledged() => {}
            Some(whole) => return self.route_group(worker, message, &Arc::new(whole), ticket),
            None => self.trace_withheld(message, index),
        }
        // Not `Nobody`, which would be counted and traced as a message without subscribers.
        Matched::Asked
    }

    fn trace_withheld(&self, message: &Message, index: u32) {
        if let Some(slot) = self.slots.by_index(index) {
            trace::withheld(message, &slot.client);
        }
    }

    /// Puts a message that no member has taken into the group's backlog, or else drops it.
    pub(crate) fn wait_for_space(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) {
        if self.must_be_repeated(message) {
            worker.tickets.refuse(ticket, BUSY);
        } else if self.cx.groups.backlog.push(message, filter, ticket, worker.now) {
            worker.tickets.hold(ticket);
        } else {
            self.give_up_on(worker, message, filter);
            worker.tickets.refuse(ticket, ReasonCode::QUOTA_EXCEEDED);
        }
    }

    /// Whether the members may have declined a message only because they cannot store it. Its sender
    /// must then keep it: a message for a full group is acknowledged and dropped.
    fn must_be_repeated(&self, message: &Message) -> bool {
        message.qos.is_acknowledged()
            && (self.cx.store.has_unsaved() || self.cx.shared.store.is_failing())
    }

    /// Offers another home's QoS 0 message to the members on this worker. Returns whether one took it.
    pub(crate) fn offer_qos0(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
    ) -> bool {
        self.offer_in_order(worker, message, filter, None) == Offered::Taken
    }

    /// Like [`Self::offer`], but the message does not overtake those that wait for the group.
    #[inline]
    fn offer_in_order(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> Offered {
        let groups = &self.cx.groups;
        let overflow = || groups.overflow.iter().rfind(|it| it.1 == *filter).map(|it| &it.0);
        if let Some(waiting) = groups.backlog.first(filter).or_else(overflow)
            && self.must_follow(worker, (message, waiting), filter)
        {
            return Offered::AllFull;
        }
        self.offer(worker, message, filter, ticket)
    }

    /// Whether a message must stay behind a `waiting` one: it has readers here, and the waiting one
    /// waits for all of them.
    #[cold]
    fn must_follow(
        &self,
        worker: &WorkerCx,
        (message, waiting): (&Message, &Message),
        filter: &SharedFilter,
    ) -> bool {
        if !worker.shared.ports.authorize.checks_deliveries() {
            return true;
        }
        let reads = |(index, qos): (u32, QoS), message: &Message| {
            may_read(worker, self.slots.by_index(index), qos, message)
        };
        let mut readers = self.cx.table.members(filter).filter(|it| reads(*it, message)).peekable();
        readers.peek().is_some() && readers.all(|it| reads(it, waiting))
    }

    /// Offers the message to the members on this worker in turn. One that cannot store it counts as full.
    fn offer(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> Offered {
        let (mut tried, is_awaited) =
            (Vec::new(), ticket.is_some() && message.qos.is_acknowledged());
        let (mut offered, mut are_all_checked) = (Offered::NoMembers, false);
        while let Some((index, options)) = self.cx.table.pick(filter, message, &tried)
            && let Some(mut cx) = self.at_index(worker, index)
        {
            if are_all_checked || may_read(cx.worker, Some(&*cx.slot), options.qos, message) {
                let is_full = cx.slot.unsaved && is_awaited && options.qos.is_acknowledged()
                    || !cx.slot.has_room()
                    || delivery::offer_allowed(&mut cx, message, &options, ticket)
                        == Some(DropReason::QueueFull);
                if !is_full {
                    self.cx.groups.backlog.mark_progress(filter);
                    return Offered::Taken;
                }
                offered = Offered::AllFull;
            } else {
                // Rule out all such members at once, because each further pick scans the group.
                let others = self.cx.table.members(filter).filter(|it| it.0 != index);
                tried.extend(denied(worker, others, |at| self.slots.by_index(at), message));
                are_all_checked = true;
                if offered == Offered::NoMembers {
                    offered = Offered::Denied(index);
                }
            }
            tried.push(u64::from(index));
        }
        offered
    }

    /// Passes a message that no member on this worker accepted to another worker with members.
    /// `passed` has the workers already tried. Returns false if no worker is left.
    pub(crate) fn pass_on(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        (filter, mut passed): (&Arc<SharedFilter>, Passed),
        ticket: Option<u32>,
    ) -> bool {
        passed.workers |= 1 << worker.id;
        let Some(chosen) =
            self.cx.groups.chooser.choose_other(&self.cx.view, message, filter, passed.workers)
        else {
            return false;
        };
        worker.deliver_to((chosen, self.cx.key), message, Some((filter.clone(), passed)), ticket);
        true
    }

    /// Whether no other home has members of the group.
    fn has_all_members(
        &self,
        worker: &mut WorkerCx,
        message: &Message,
        filter: &SharedFilter,
    ) -> bool {
        let targets = worker.scratch.targets.get_or_insert_default();
        worker.routes.targets(&message.topic, targets);
        members_of(targets, filter).iter().all(|(home, _)| *home == self.cx.id)
    }

    /// Gives up on a message because the queues of all members in this home are full. Counts the drop,
    /// unless the publisher's worker can still try other homes; that worker then counts any drop.
    pub(super) fn give_up_on(
        &mut self,
        worker: &mut WorkerCx,
        message: &Message,
        filter: &Arc<SharedFilter>,
    ) {
        let is_subgroup = subgroup::node_of(&filter.group).is_some();
        if !message.qos.is_acknowledged()
            || !is_subgroup && self.has_all_members(worker, message, filter)
        {
            self.cx.groups.backlog.note_drop(filter, worker.now);
            worker.shared.metrics.count_drop(DropReason::QueueFull);
            trace::message(message, Kind::Dropped, Some(Cause::GroupFull));
        }
    }

    /// Delivers the messages that wait because all members of their shared group had full queues,
    /// to members that now have space.
    pub(super) fn serve_waiting(&mut self, worker: &mut WorkerCx) {
        for filter in self.cx.groups.backlog.filters() {
            while let Some(waiting) = self.cx.groups.backlog.pop(&filter) {
                let ticket = waiting.ticket;
                let outcome = match self.offer(worker, &waiting.message, &filter, Some(ticket)) {
                    Offered::Taken => Outcome::Held,
                    Offered::NoMembers => Outcome::NoSubscribers,
                    Offered::Denied(index) => {
                        self.trace_withheld(&waiting.message, index);
                        Outcome::NoSubscribers
                    }
                    Offered::AllFull if self.must_be_repeated(&waiting.message) => {
                        Outcome::Refused(BUSY)
                    }
                    Offered::AllFull => {
                        let expired = self.cx.groups.backlog.put_back(&filter, waiting, worker.now);
                        let Some(message) = expired.map(|it| it.message) else { break };
                        self.give_up_on(worker, &message, &filter);
                        Outcome::Refused(ReasonCode::QUOTA_EXCEEDED)
                    }
                };
                worker.answer(ticket, outcome);
            }
        }
    }

    /// Passes the unacknowledged group messages of a disconnected session to online members on this
    /// worker that may read them.
    pub(crate) fn redeliver(&mut self, worker: &mut WorkerCx, key: SlotKey) {
        let (mut back, mut takers) = (Vec::new(), Vec::new());
        if let Some((slot, others)) = self.slots.with_others(key) {
            let table = &mut self.cx.table;
            let elsewhere = |filter: &SharedFilter, message: &Message, _| {
                let mut skipped = vec![u64::from(key.index)];
                if worker.shared.ports.authorize.checks_deliveries() {
                    skipped.extend(denied(worker, table.members(filter), &others, message));
                }
                if table.has_other_member(filter, &skipped)
                    && let Some(taker) = table.pick(filter, message, &skipped)
                {
                    takers.push(taker);
                    return true;
                }
                false
            };
            slot.session.reclaim_shared(elsewhere, &mut back);
        }
        let Some(mut cx) = self.at(worker, key) else { return };
        cx.worker.scratch.ops.extend(back.iter_mut().filter_map(|back| back.op.take()));
        cx.journal();
        for (Redispatch { message, .. }, (index, options)) in back.into_iter().zip(takers) {
            if let Some(mut cx) = self.at_index(worker, index) {
                delivery::deliver(&mut cx, &message, &options, None);
            }
        }
    }
}

/// Whether the rules let a member, which has subscribed with `qos`, read the message.
#[inline(always)]
fn may_read(worker: &WorkerCx, member: Option<&Slot>, qos: QoS, message: &Message) -> bool {
    let rules = &worker.shared.ports.authorize;
    member.is_some_and(|it| rules.may_receive(&it.client, qos, &message.topic))
}

/// The slots of those `members` that may not read the message.
#[cold]
fn denied<'a>(
    worker: &WorkerCx,
    members: impl Iterator<Item = (u32, QoS)>,
    slot_at: impl Fn(u32) -> Option<&'a Slot>,
    message: &Message,
) -> Vec<u64> {
    let denied = members.filter(|(index, qos)| !may_read(worker, slot_at(*index), *qos, message));
    denied.map(|(index, _)| index.into()).collect()
}

impl Partitions {
    /// Offers the backlogs of all groups to their members. Returns whether any message was waiting.
    #[inline]
    pub(crate) fn serve_backlogs(&mut self, worker: &mut WorkerCx) -> bool {
        let mut is_waiting = false;
        self.for_listed(|it| is_waiting |= !it.groups.backlog.is_empty());
        if is_waiting {
            self.for_listed_partitions(|it| it.serve_waiting(worker));
        }
        is_waiting
    }
}
