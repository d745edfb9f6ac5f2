//! Routes a shared-subscription message to one member of its group, as `groups` decides.
//!
//! A member with a full queue is skipped. If all on one worker are full, the message passes to
//! another worker. If all in this home are full, it waits in the group's backlog, a queue on the
//! worker, until a member has space.

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{DropReason, Message, SharedStrategy};
use spanmq_state::{NodeId, SharedGroup, subgroup};
use spanmq_topic::{SharedFilter, TopicFilter};

use super::Worker;
use super::groups::{Attempt, Chosen, Dispatch, Next, Preferred, preferred};
use super::mail::{Delivery, Mail, TicketAddress};
use super::ticket::{Matched, Owner};
use crate::mailbox::Mailbox;
use crate::ports::{Done, Forward, Outcome, Outcomes, members_of};
use crate::routing::group::whole_group;

/// The result of offering a message to a group's members on this worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Offered {
    Taken,
    NoMembers,
    AllFull,
}

impl Worker {
    /// Routes the message to one member of each group that matches its topic.
    pub(super) fn route_groups(
        &mut self,
        message: &Arc<Message>,
        matched: &[Arc<SharedGroup>],
        lane: u64,
        ticket: Option<u32>,
    ) -> Matched {
        let mut met = Matched::Nobody;
        for (group, subgroups) in subgroup::by_group(matched) {
            if self.shared.config.shared_strategy == SharedStrategy::Local
                && let Some((filter, to)) = self.choose_local(message, group, subgroups)
            {
                met = met.max(self.send_to_chosen(message, &filter, to, true, lane, ticket));
            } else if let Some(filter) = self.groups.chooser.filter_of(group) {
                met = met.max(self.route_group(message, &filter, &group.members, lane, ticket));
            }
        }
        met
    }

    /// Chooses among the members on the publisher's node. `None` leaves the choice to the whole group.
    fn choose_local(
        &mut self,
        message: &Message,
        group: &Arc<SharedGroup>,
        subgroups: &[Arc<SharedGroup>],
    ) -> Option<(Arc<SharedFilter>, Chosen)> {
        let node = self.outbox.publisher.and_then(|key| self.slots.get(key)?.node.as_ref());
        let node = node.unwrap_or(&self.shared.ports.identity.name);
        let preferred = preferred(group, subgroups, node, |home| self.siblings.is_local(home));
        let (group, members) = match &preferred {
            Preferred::All => return None,
            Preferred::Subgroup(subgroup) => (*subgroup, &subgroup.members[..]),
            Preferred::Homes(homes) => (group, &homes[..]),
        };
        let filter = self.groups.chooser.filter_of(group)?;
        let chosen = self.groups.chooser.choose(&self.view, message, &filter, members)?;
        Some((filter, chosen))
    }

    /// Routes the message to one group member in the cluster. `replicated` has the member counts
    /// per node.
    pub(super) fn route_group(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        replicated: &[(NodeId, u32)],
        lane: u64,
        ticket: Option<u32>,
    ) -> Matched {
        let chosen = self.groups.chooser.choose(&self.view, message, filter, replicated);
        let me = self.shared.ports.identity.node;
        let elsewhere = replicated.iter().any(|(node, _)| *node != me);
        chosen.map_or(Matched::Nobody, |to| {
            self.send_to_chosen(message, filter, to, elsewhere, lane, ticket)
        })
    }

    /// With `has_others`, an acknowledged message that `chosen` does not take goes to other members.
    #[inline]
    fn send_to_chosen(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        chosen: Chosen,
        has_others: bool,
        lane: u64,
        ticket: Option<u32>,
    ) -> Matched {
        match (chosen, ticket.filter(|_| has_others)) {
            (chosen, Some(ticket)) => {
                self.dispatch(Dispatch::new(message, filter, lane, ticket, Vec::new()), chosen);
                Matched::Asked
            }
            (Chosen::Node(node), None) => {
                self.outbox.peer(node).push(forward(message.clone(), filter, lane, false), None);
                Matched::Asked
            }
            (Chosen::Worker(worker), None) => {
                self.dispatch_to_worker(worker, message, filter, ticket)
            }
        }
    }

    /// Routes a peer's message to a local group member. The peer has already chosen this node.
    pub(super) fn route_group_here(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> Matched {
        let chosen = self.groups.chooser.choose_worker(&self.view, message, filter);
        // The subgroup's members have disconnected, and the peer does not choose again for QoS 0.
        if chosen.is_none()
            && !message.qos.is_acknowledged()
            && let Some(whole) = whole_group(filter)
        {
            return self.route_group_here(message, &Arc::new(whole), ticket);
        }
        chosen.map_or(Matched::Nobody, |it| self.dispatch_to_worker(it, message, filter, ticket))
    }

    /// Chooses new members, on any node, for messages that were queued for group members on another
    /// node that have since left.
    pub(crate) fn choose_again(&mut self, forwards: Vec<Forward>, done: Done<Outcomes>) {
        self.begin();
        let batch = self.tickets.open_batch(forwards.len(), done);
        let mut targets = self.scratch.targets.take().unwrap_or_default();
        for (index, Forward { message, groups, lane, .. }) in forwards.into_iter().enumerate() {
            let message = super::disk_space::rerouted(&message);
            let ticket = self.tickets.open(Owner::of_peer(batch, index));
            self.routes.targets(&message.topic, &mut targets);
            for (group, filter) in groups {
                let Ok(filter) = TopicFilter::new(filter) else { continue };
                let group = subgroup::group_of(&group).into();
                let filter = Arc::new(SharedFilter { group, filter });
                let (chooser, members) = (&mut self.groups.chooser, members_of(&targets, &filter));
                if let Some(to) = chooser.choose(&self.view, &message, &filter, members) {
                    self.dispatch(Dispatch::new(&message, &filter, lane, ticket, Vec::new()), to);
                }
            }
            self.release(ticket, Outcome::NoSubscribers);
        }
        self.scratch.targets = Some(targets);
        self.tickets.close_batch(batch);
    }

    /// Sends the message to the chosen member, and tries others if it is refused.
    pub(super) fn dispatch(&mut self, dispatch: Dispatch, to: Chosen) {
        let attempt = self.groups.dispatches.begin(dispatch, to, &mut self.tickets);
        self.send_attempt(attempt);
    }

    fn send_attempt(&mut self, attempt: Attempt) {
        let Attempt { index, to, message, filter, lane, has_alternative } = attempt;
        let ticket = self.tickets.open(Owner::GroupDispatch { index });
        match to {
            Chosen::Node(node) => {
                let forward = forward(message, &filter, lane, has_alternative);
                self.outbox.peer(node).push(forward, Some(ticket));
            }
            Chosen::Worker(worker) => {
                let met = self.dispatch_to_worker(worker, &message, &filter, Some(ticket));
                self.release(ticket, met.outcome());
            }
        }
    }

    pub(super) fn on_dispatched(&mut self, index: u32, outcome: Outcome) {
        let next = self.groups.dispatches.on_outcome(index, outcome, |message, filter, tried| {
            let targets = self.scratch.targets.get_or_insert_default();
            self.routes.targets(&message.topic, targets);
            let members = members_of(targets, filter);
            self.groups.chooser.choose_untried(&self.view, message, filter, members, tried)
        });
        match next {
            Some(Next::Try(attempt)) => self.send_attempt(attempt),
            Some(Next::End { ticket, outcome, dropped }) => {
                if let Some(filter) = dropped {
                    self.count_group_drop(&filter);
                }
                self.release(ticket, outcome);
            }
            None => {}
        }
    }

    fn dispatch_to_worker(
        &mut self,
        worker: u16,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> Matched {
        if worker == self.id {
            return self.deliver_group(message, filter, ticket, 0);
        }
        self.deliver_to(worker, message, Some(filter.clone()), ticket);
        Matched::Asked
    }

    /// Delivers the message to one group member on this worker, or passes it to a worker that is
    /// not in the bit mask `passed`. If all members are full, the message waits on this worker.
    pub(super) fn deliver_group(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
        passed: u64,
    ) -> Matched {
        let is_queued = self.groups.backlog.has_queue(filter);
        let offered =
            if is_queued { Offered::AllFull } else { self.offer_group(message, filter, ticket) };
        if offered == Offered::Taken {
            return Matched::Taken;
        }
        if self.pass_on(message, filter, ticket, passed) {
            return Matched::Asked;
        }
        if offered == Offered::NoMembers {
            return Matched::Nobody;
        }
        // Nobody chooses again for QoS 0, so try the rest of this node from here.
        if !message.qos.is_acknowledged()
            && Self::pass_to_siblings(message, filter, self.siblings.with_members(filter))
        {
            return Matched::Taken;
        }
        if self.groups.backlog.push(message, filter, ticket, self.now) {
            self.tickets.hold(ticket);
        } else {
            self.give_up_on(message, filter);
            self.refuse_ticket(ticket);
        }
        Matched::Asked
    }

    /// Passes a QoS 0 message to the last of `workers`, which belong to other homes of this node and
    /// try their members in turn. Returns false if none is left.
    fn pass_to_siblings(
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        mut workers: Vec<Mailbox<Mail>>,
    ) -> bool {
        let bytes = message.payload.len();
        let Some(next) = std::iter::from_fn(|| workers.pop()).find(|it| it.reserve(1, bytes))
        else {
            return false;
        };
        let (message, filter) = (message.clone(), filter.clone());
        next.send(Mail::Task(Box::new(move |worker| {
            worker.mailbox().release(1, bytes);
            let is_taken = !worker.groups.backlog.has_queue(&filter)
                && worker.offer_group(&message, &filter, None) == Offered::Taken;
            if !is_taken && !Self::pass_to_siblings(&message, &filter, workers) {
                worker.count_group_drop(&filter);
            }
            worker.count_mail(1, bytes);
        })));
        true
    }

    /// Offers the message to this worker's members in turn.
    fn offer_group(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> Offered {
        let mut tried = Vec::new();
        while let Some((slot, options)) = self.table.pick(filter, message, &tried) {
            let full = self.slots.at_mut(slot).is_some_and(|slot| !slot.has_room())
                || self.offer(slot, message, &options, ticket) == Some(DropReason::QueueFull);
            if !full {
                self.groups.backlog.mark_progress(filter);
                return Offered::Taken;
            }
            tried.push(u64::from(slot));
        }
        if tried.is_empty() { Offered::NoMembers } else { Offered::AllFull }
    }

    /// Passes a message that no member on this worker accepted to another worker with members.
    /// `passed` is the bit mask of workers already tried. Returns false if no worker is left.
    pub(super) fn pass_on(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
        passed: u64,
    ) -> bool {
        let passed = passed | 1 << self.id;
        let chosen = self.groups.chooser.choose_other_worker(&self.view, message, filter, passed);
        let Some(worker) = chosen else { return false };
        self.tickets.hold(ticket);
        let ticket = ticket.map(|ticket| TicketAddress { worker: self.id, ticket });
        let (message, group) = (message.clone(), Some(filter.clone()));
        self.outbox.deliver(worker, Delivery { message, group, passed, ticket, rest: None });
        true
    }

    /// Gives up on a message because the queues of all group members on this node are full. Counts
    /// the drop, unless the publisher's node can still try other nodes; that node then counts any
    /// drop.
    fn give_up_on(&mut self, message: &Message, filter: &Arc<SharedFilter>) {
        let (targets, me) =
            (self.scratch.targets.get_or_insert_default(), self.shared.ports.identity.node);
        self.routes.targets(&message.topic, targets);
        let is_alone = members_of(targets, filter).iter().all(|(node, _)| *node == me);
        let is_subgroup = subgroup::node_of(&filter.group).is_some();
        if (is_alone && !is_subgroup) || !message.qos.is_acknowledged() {
            self.count_group_drop(filter);
            if spanmq_trace::is_on() {
                super::trace::message(message, spanmq_trace::Kind::Dropped, Some("group_full"));
            }
        }
    }

    fn count_group_drop(&mut self, filter: &Arc<SharedFilter>) {
        self.groups.backlog.note_drop(filter, self.now);
        self.shared.metrics.count_drop(DropReason::QueueFull);
    }

    /// Delivers the messages that wait because all members of their shared group had full queues,
    /// to members that now have space. Returns whether any message was waiting.
    pub(super) fn serve_waiting(&mut self) -> bool {
        if self.groups.backlog.is_empty() {
            return false;
        }
        for filter in self.groups.backlog.filters() {
            while let Some(waiting) = self.groups.backlog.pop(&filter) {
                let ticket = waiting.ticket;
                let outcome = match self.offer_group(&waiting.message, &filter, Some(ticket)) {
                    Offered::Taken => Outcome::Held,
                    Offered::NoMembers => Outcome::NoSubscribers,
                    Offered::AllFull => {
                        let expired = self.groups.backlog.put_back(&filter, waiting, self.now);
                        let Some(message) = expired.map(|it| it.message) else { break };
                        self.give_up_on(&message, &filter);
                        Outcome::Refused(ReasonCode::QUOTA_EXCEEDED)
                    }
                };
                self.release(ticket, outcome);
            }
        }
        true
    }
}

/// A message for one group's members on another node.
fn forward(
    message: Arc<Message>,
    filter: &SharedFilter,
    lane: u64,
    has_alternative: bool,
) -> Forward {
    let groups = vec![(filter.group.clone(), filter.filter.as_str().into())];
    Forward::to_groups(message, groups, lane, has_alternative)
}
