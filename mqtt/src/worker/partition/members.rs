//! Gives a shared-subscription message to one of the members that its group has in one home.
//!
//! A member with a full queue is skipped. If all on one worker are full, the message passes to
//! another worker. If all in the home are full, it waits in the group's backlog until one has space.
//! A queue counts as full at its base size, and grows beyond it only if no member in any home has space.
//!
//! A member that may not read the message is skipped too. If none on one worker may, the message seeks
//! the first worker that has a reader, and waits there if need be.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{DropReason, Message, Redispatch};
use spanmq_state::subgroup;
use spanmq_topic::SharedFilter;
use spanmq_trace::{Cause, Kind};

use super::{Partition, Partitions};
use crate::ports::{BUSY, Outcome, members_of};
use crate::routing::group::whole_group;
use crate::worker::context::WorkerCx;
use crate::worker::groups::{resorted, seeking, served_by, sought, unmarked};
use crate::worker::handlers::{delivery, screening};
use crate::worker::losses;
use crate::worker::mail::SlotKey;
use crate::worker::ticket::Matched;
use crate::worker::trace;

/// The result of offering a message to a group's members on this worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Offered {
    Taken,
    NoMembers,
    /// There are members, but none may read the message.
    NoReader,
    /// All that may read it are full.
    AllFull,
    /// All are full, but one could take it beyond its base size.
    NeedsRoom,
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
                self.deliver_group(worker, message, (filter, 0), ticket)
            }
            Some(chosen) => {
                worker.deliver_to(
                    (chosen, self.cx.key),
                    message,
                    Some((filter.clone(), 0)),
                    ticket,
                );
                Matched::Asked
            }
            None if let Some(group) = unmarked(filter) => {
                self.deliver_stranded(worker, message, (&group, 0), ticket)
            }
            None if let Some(group) = resorted(filter) => {
                let chosen = self.cx.groups.chooser.choose(&self.cx.view, message, &group);
                let Some(to) = chosen.filter(|it| *it != worker.id) else {
                    return self.resort(worker, message, (filter, 0), ticket);
                };
                worker.deliver_to((to, self.cx.key), message, Some((filter.clone(), 0)), ticket);
                Matched::Asked
            }
            None if sought(filter).is_some() => self.seek(worker, message, (filter, 0), ticket),
            // The subgroup's members have disconnected, and nobody chooses again for QoS 0.
            None => match whole_group(filter).filter(|_| !message.qos.is_acknowledged()) {
                Some(whole) => self.route_group(worker, message, &Arc::new(whole), ticket),
                None => Matched::Nobody,
            },
        }
    }

    /// Delivers the message to one group member on this worker, or passes it to a worker that is
    /// not in the bit mask `passed`. If all members are full, the message waits on this worker.
    pub(crate) fn deliver_group(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        (filter, passed): (&Arc<SharedFilter>, u64),
        ticket: Option<u32>,
    ) -> Matched {
        let offered = self.offer_in_order(worker, message, (filter, Vec::new()), ticket);
        match offered {
            Offered::Taken => return Matched::Taken,
            Offered::NoReader => return self.begin_seeking(worker, message, filter, ticket),
            Offered::NoMembers | Offered::AllFull | Offered::NeedsRoom => {}
        }
        if self.pass_on(worker, message, (filter, passed), ticket) {
            return Matched::Asked;
        }
        if offered == Offered::NoMembers {
            return match unmarked(filter) {
                Some(group) => self.deliver_stranded(worker, message, (&group, passed), ticket),
                None if resorted(filter).is_some() => {
                    self.resort(worker, message, (filter, passed), ticket)
                }
                None => self.seek(worker, message, (filter, passed), ticket),
            };
        }
        self.on_all_full(worker, message, (filter, offered), ticket)
    }

    /// Starts again with all workers, because one that the message has passed may have a full reader.
    fn begin_seeking(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        filter: &SharedFilter,
        ticket: Option<u32>,
    ) -> Matched {
        // Of a subgroup, this worker has tried only some members.
        let passed = u64::from(subgroup::node_of(&filter.group).is_none()) << worker.id;
        self.seek(worker, message, (&seeking(filter, &[]), passed), ticket)
    }

    /// Gives a message with a [`seeking`] address to the first worker outside the bit mask `passed` that
    /// has a reader. Any other address finds nobody.
    #[cold]
    fn seek(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        (address, passed): (&Arc<SharedFilter>, u64),
        ticket: Option<u32>,
    ) -> Matched {
        let Some((group, mut homes)) = sought(address) else { return Matched::Nobody };
        if passed >> worker.id & 1 == 0 {
            let skipped = self.skipped(worker, message, &group);
            match self.offer_in_order(worker, message, (&group, skipped), ticket) {
                Offered::Taken => return Matched::Taken,
                offered @ (Offered::AllFull | Offered::NeedsRoom) => {
                    return self.on_all_full(worker, message, (&group, offered), ticket);
                }
                Offered::NoMembers | Offered::NoReader => {}
            }
        }
        let (passed, chooser) = (passed | 1 << worker.id, &mut self.cx.groups.chooser);
        if let Some(to) = chooser.choose_next(&self.cx.view, message, (&group, address), passed) {
            worker.deliver_to((to, self.cx.key), message, Some((address.clone(), passed)), ticket);
            return Matched::Asked;
        }
        // The sender of QoS 1 or 2 chooses another home when it gets this outcome.
        if message.qos.is_acknowledged() || self.has_all_members(worker, message, &group) {
            return Matched::Nobody;
        }
        homes.push(self.cx.id);
        self.cx.groups.unread.push((message.clone(), seeking(&group, &homes)));
        worker.flusher.arm();
        Matched::Taken
    }

    fn on_all_full(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        (filter, offered): (&Arc<SharedFilter>, Offered),
        ticket: Option<u32>,
    ) -> Matched {
        if offered == Offered::NeedsRoom {
            let is_subgroup = subgroup::node_of(&filter.group).is_some();
            if ticket.is_some() && (is_subgroup || !self.has_all_members(worker, message, filter)) {
                // The sender tries the other members, and then these again as its last resort.
                worker.tickets.refuse(ticket, ReasonCode::QUOTA_EXCEEDED);
                return Matched::Asked;
            }
            if self.offer_surplus(worker, message, filter, ticket) {
                return Matched::Taken;
            }
        }
        if !message.qos.is_acknowledged() && !self.has_all_members(worker, message, filter) {
            worker.tickets.hold(ticket);
            self.cx.groups.overflow.push((message.clone(), filter.clone(), ticket));
        } else {
            self.wait_for_space(worker, message, filter, ticket);
        }
        Matched::Asked
    }

    /// Puts a message that no member has taken into the group's backlog, or else drops it.
    pub(crate) fn wait_for_space(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) {
        let queue = self.queue_of(worker, message, filter);
        if self.must_be_repeated(message) {
            worker.tickets.refuse(ticket, BUSY);
        } else if self.cx.groups.backlog.push(message, &queue, ticket, worker.now) {
            worker.tickets.hold(ticket);
        } else if self.offer_last(worker, message, filter, ticket) {
            worker.tickets.hold(ticket);
            ticket.into_iter().for_each(|it| worker.tickets.record(it, Outcome::Held));
        } else {
            self.give_up_on(worker, message, &queue);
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
        self.offer_in_order(worker, message, (filter, Vec::new()), None) == Offered::Taken
    }

    /// Like [`Self::offer`], but the message does not overtake those that wait for the same members.
    #[inline]
    fn offer_in_order(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        (filter, skipped): (&Arc<SharedFilter>, Vec<u64>),
        ticket: Option<u32>,
    ) -> Offered {
        let groups = &self.cx.groups;
        let queue = (!groups.backlog.is_idle()).then(|| self.queue_of(worker, message, filter));
        let follows_overflow = || {
            groups.overflow.iter().rev().any(|(_, waiting, _)| waiting == filter)
                && self.non_readers(worker, message, filter).is_empty()
        };
        if queue.as_ref().is_some_and(|it| groups.backlog.has_queue(it)) || follows_overflow() {
            return Offered::AllFull;
        }
        let offered = self.offer(worker, message, (filter, skipped), ticket);
        if let Some(queue) = queue.filter(|_| offered == Offered::Taken) {
            self.cx.groups.backlog.mark_progress(&queue);
        }
        offered
    }

    /// Offers the message in turn to the members on this worker whose slots are not in `tried`. One that
    /// cannot store it counts as full.
    fn offer(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        (filter, mut tried): (&Arc<SharedFilter>, Vec<u64>),
        ticket: Option<u32>,
    ) -> Offered {
        let is_awaited = ticket.is_some() && message.qos.is_acknowledged();
        let mut offered = Offered::NoMembers;
        while let Some((index, options)) = self.cx.table.pick(filter, message, &tried) {
            let Some(mut cx) = self.at_index(worker, index) else { return Offered::Taken };
            let rules = &*cx.worker.shared.ports.authorize;
            if cx.slot.withholds(rules, &message.topic, options.qos) {
                screening::count_withheld(&cx, message);
                self.cx.table.rewind(filter);
                tried.extend(self.skipped(worker, message, filter));
                offered = offered.max(Offered::NoReader);
            } else if cx.slot.unsaved && is_awaited && options.qos.is_acknowledged() {
                offered = offered.max(Offered::AllFull);
            } else if cx.slot.session.needs_room_for(message, message.qos.min(options.qos)) {
                // Waiting for a clean member that reads is better than disconnecting it.
                let waits = cx.worker.surplus.is_memory_short && !cx.slot.session.is_persistent();
                offered = offered.max(if waits { Offered::AllFull } else { Offered::NeedsRoom });
            } else if !cx.slot.has_room()
                || delivery::offer(&mut cx, message, &options, ticket)
                    == Some(DropReason::QueueFull)
            {
                offered = offered.max(Offered::AllFull);
            } else {
                return Offered::Taken;
            }
            tried.push(u64::from(index));
        }
        offered
    }

    /// Passes a message that no member on this worker accepted to another worker with members.
    /// `passed` is the bit mask of workers already tried. Returns false if no worker is left.
    pub(crate) fn pass_on(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        (filter, passed): (&Arc<SharedFilter>, u64),
        ticket: Option<u32>,
    ) -> bool {
        let passed = passed | 1 << worker.id;
        let Some(chosen) =
            self.cx.groups.chooser.choose_other(&self.cx.view, message, filter, passed)
        else {
            return false;
        };
        worker.deliver_to((chosen, self.cx.key), message, Some((filter.clone(), passed)), ticket);
        true
    }

    /// Whether no other home has members of the group.
    pub(super) fn has_all_members(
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
        queue: &Arc<SharedFilter>,
    ) {
        let filter = &served_by(queue);
        let is_subgroup = subgroup::node_of(&filter.group).is_some();
        if !message.qos.is_acknowledged()
            || !is_subgroup && self.has_all_members(worker, message, filter)
        {
            self.cx.groups.backlog.note_drop(queue, worker.now);
            worker.shared.metrics.count_drop(DropReason::QueueFull);
            losses::of_full_group(worker, (message, filter));
            trace::message(message, Kind::Dropped, Some(Cause::GroupFull));
        }
    }

    /// Delivers the messages that wait because all members of their shared group had full queues,
    /// to members that now have space.
    pub(super) fn serve_waiting(&mut self, worker: &mut WorkerCx) {
        for filter in self.cx.groups.backlog.filters() {
            let group = served_by(&filter);
            while let Some(waiting) = self.cx.groups.backlog.pop(&filter) {
                let (ticket, message) = (waiting.ticket, &waiting.message);
                let offered = match self.offer(worker, message, (&group, Vec::new()), Some(ticket))
                {
                    Offered::NeedsRoom
                        if self.offer_surplus(worker, message, &group, Some(ticket)) =>
                    {
                        Offered::Taken
                    }
                    offered => offered,
                };
                let outcome = match offered {
                    Offered::Taken => {
                        self.cx.groups.backlog.mark_progress(&filter);
                        Outcome::Held
                    }
                    Offered::NoMembers => Outcome::NoSubscribers,
                    Offered::NoReader => {
                        self.begin_seeking(worker, message, &group, Some(ticket)).outcome()
                    }
                    Offered::AllFull | Offered::NeedsRoom
                        if self.must_be_repeated(&waiting.message) =>
                    {
                        Outcome::Refused(BUSY)
                    }
                    Offered::AllFull | Offered::NeedsRoom => {
                        let expired = self.cx.groups.backlog.put_back(&filter, waiting, worker.now);
                        let Some(message) = expired.map(|it| it.message) else { break };
                        if self.offer_last(worker, &message, &group, Some(ticket)) {
                            Outcome::Held
                        } else {
                            self.give_up_on(worker, &message, &filter);
                            Outcome::Refused(ReasonCode::QUOTA_EXCEEDED)
                        }
                    }
                };
                worker.answer(ticket, outcome);
            }
        }
    }

    /// Passes the unacknowledged group messages of a disconnected session to members on this worker.
    pub(crate) fn redeliver(&mut self, worker: &mut WorkerCx, key: SlotKey) {
        let Some(slot) = self.slots.get(key) else { return };
        let wanted = slot.session.shared_in_memory().filter(|(filter, message)| {
            self.has_online_reader(worker, (message, filter), Some(key))
        });
        let wanted =
            HashSet::<_>::from_iter(wanted.map(|(filter, it)| (it.id, (**filter).clone())));
        let (Some(mut cx), mut back) = (self.at(worker, key), Vec::new()) else { return };
        let elsewhere =
            |filter: &SharedFilter, it: &Message, _| wanted.contains(&(it.id, filter.clone()));
        cx.slot.session.reclaim_shared(elsewhere, &mut back);
        cx.worker.scratch.ops.extend(back.iter_mut().filter_map(|back| back.op.take()));
        cx.journal();
        for Redispatch { filter, message, .. } in back {
            let mut skipped = self.non_readers(worker, &message, &filter);
            skipped.push(key.index.into());
            if let Some((index, options)) = self.cx.table.pick(&filter, &message, &skipped)
                && let Some(mut cx) = self.at_index(worker, index)
            {
                delivery::deliver(&mut cx, &message, &options, None);
            }
        }
    }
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
