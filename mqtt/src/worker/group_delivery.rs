//! Routes a shared-subscription message to one member of its group, as `groups` decides.
//!
//! A member with a full queue is skipped. If all on one worker are full, the message passes to
//! another worker. If all in this home are full, it waits in the group's backlog, a queue on the
//! worker, until a member has space.

use std::sync::Arc;

use rand::seq::SliceRandom as _;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{DropReason, Message, SharedStrategy};
use spanmq_state::{SharedGroup, subgroup};
use spanmq_topic::{SharedFilter, TopicFilter};

use super::Worker;
use super::groups::{Attempt, Dispatch, Next, Preferred, preferred};
use super::mail::HomeKey;
use super::mail::Mail;
use super::source::Source;
use super::ticket::{Matched, Owner};
use crate::ports::HomeId;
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
        source: &Source,
        ticket: Option<u32>,
    ) -> Matched {
        let mut met = Matched::Nobody;
        for (group, subgroups) in subgroup::by_group(matched) {
            if self.shared.config.shared_strategy == SharedStrategy::Local
                && let Some((filter, to)) = self.choose_local(message, source, group, subgroups)
            {
                met = met.max(self.send_to_chosen((to, true), message, &filter, source, ticket));
            } else if let Some(filter) = self.chooser.filter_of(group) {
                met = met.max(self.route_group(message, &filter, &group.members, source, ticket));
            }
        }
        met
    }

    /// Chooses among the members on the publisher's node. `None` leaves the choice to the whole group.
    fn choose_local(
        &mut self,
        message: &Message,
        source: &Source,
        group: &Arc<SharedGroup>,
        subgroups: &[Arc<SharedGroup>],
    ) -> Option<(Arc<SharedFilter>, HomeId)> {
        let node = source.publisher.and_then(|key| self.homes.slot(key)?.node.as_ref());
        let node = node.unwrap_or(&self.shared.ports.identity.name);
        let preferred = preferred(group, subgroups, node, |home| self.local.key_of(home).is_some());
        let (group, members) = match &preferred {
            Preferred::All => return None,
            Preferred::Subgroup(subgroup) => (*subgroup, &subgroup.members[..]),
            Preferred::Homes(homes) => (group, &homes[..]),
        };
        let filter = self.chooser.filter_of(group)?;
        let chosen = self.choose_home((message, source), &filter, (members, &[]))?;
        Some((filter, chosen))
    }

    /// Chooses one of the homes with `members` that is not `tried`.
    pub(super) fn choose_home(
        &mut self,
        (message, source): (&Message, &Source),
        filter: &Arc<SharedFilter>,
        candidates: (&[(HomeId, u32)], &[HomeId]),
    ) -> Option<HomeId> {
        let near = self.near(source).and_then(|it| self.homes.get(it)).map(|it| (it.id, &it.view));
        self.chooser.choose(near, message, filter, candidates)
    }

    /// Routes the message to one group member in the cluster. `replicated` has the member counts
    /// per home.
    pub(super) fn route_group(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        replicated: &[(HomeId, u32)],
        source: &Source,
        ticket: Option<u32>,
    ) -> Matched {
        let near = self.near(source).and_then(|it| self.homes.get(it)).map(|it| it.id);
        let has_others = replicated.iter().any(|(home, _)| Some(*home) != near);
        let chosen = match has_others || self.chooser.is_sticky() {
            true => self.choose_home((message, source), filter, (replicated, &[])),
            false => near,
        };
        chosen.map_or(Matched::Nobody, |to| {
            self.send_to_chosen((to, has_others), message, filter, source, ticket)
        })
    }

    /// With `has_others`, an acknowledged message that the home does not take goes to other members.
    #[inline]
    fn send_to_chosen(
        &mut self,
        (home, has_others): (HomeId, bool),
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        source: &Source,
        ticket: Option<u32>,
    ) -> Matched {
        let Some(ticket) = ticket.filter(|_| has_others) else {
            return self.send_to_members((home, false), message, filter, source, ticket);
        };
        self.dispatch(Dispatch::new(message, filter, *source, ticket, Vec::new()), home);
        Matched::Asked
    }

    fn send_to_members(
        &mut self,
        (home, has_alternative): (HomeId, bool),
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        source: &Source,
        ticket: Option<u32>,
    ) -> Matched {
        match source.home.filter(|own| self.homes.get(*own).is_some_and(|it| it.id == home)) {
            Some(own) => self.route_group_in(own, message, filter, ticket),
            None => {
                self.send_to_home((home, Some((filter, has_alternative))), message, source, ticket)
            }
        }
    }

    /// Routes a message to a group member in the home that was chosen for it.
    pub(super) fn route_group_in(
        &mut self,
        home: HomeKey,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> Matched {
        let Some(partition) = self.homes.get_mut(home) else { return Matched::Nobody };
        match partition.groups.chooser.choose(&partition.view, message, filter) {
            Some(worker) if worker == self.id => {
                self.deliver_group(home, message, filter, ticket, 0)
            }
            Some(worker) => {
                self.deliver_to((worker, home), message, Some((filter.clone(), 0)), ticket);
                Matched::Asked
            }
            // The subgroup's members have disconnected, and nobody chooses again for QoS 0.
            None => match whole_group(filter).filter(|_| !message.qos.is_acknowledged()) {
                Some(whole) => self.route_group_in(home, message, &Arc::new(whole), ticket),
                None => Matched::Nobody,
            },
        }
    }

    /// Chooses new members, on any node, for messages that were queued for group members on another
    /// node that have since left.
    pub(crate) fn choose_again(&mut self, forwards: Vec<Forward>, done: Done<Outcomes>) {
        let batch = self.tickets.open_batch(forwards.len(), done);
        let mut targets = self.scratch.targets.take().unwrap_or_default();
        for (index, Forward { message, groups, lane, .. }) in forwards.into_iter().enumerate() {
            let (message, source) =
                (super::disk_space::rerouted(&message), Source::new(None, lane));
            let ticket = self.tickets.open(Owner::of_peer(batch, index));
            self.routes.targets(&message.topic, &mut targets);
            for (group, filter) in groups {
                let Ok(filter) = TopicFilter::new(filter) else { continue };
                let group = subgroup::group_of(&group).into();
                let filter = Arc::new(SharedFilter { group, filter });
                let members = members_of(&targets, &filter);
                if let Some(to) = self.choose_home((&message, &source), &filter, (members, &[])) {
                    self.dispatch(Dispatch::new(&message, &filter, source, ticket, Vec::new()), to);
                }
            }
            self.release(ticket, Outcome::NoSubscribers);
        }
        self.scratch.targets = Some(targets);
        self.tickets.close_batch(batch);
    }

    /// Sends the message to the chosen home, and tries others if it is refused.
    pub(super) fn dispatch(&mut self, dispatch: Dispatch, to: HomeId) {
        let attempt = self.dispatches.begin(dispatch, to, &mut self.tickets);
        self.send_attempt(attempt);
    }

    fn send_attempt(&mut self, attempt: Attempt) {
        let Attempt { index, to, message, filter, source, has_alternative } = attempt;
        let ticket = self.tickets.open(Owner::GroupDispatch { index });
        let met =
            self.send_to_members((to, has_alternative), &message, &filter, &source, Some(ticket));
        self.release(ticket, met.outcome());
    }

    pub(super) fn on_dispatched(&mut self, index: u32, outcome: Outcome) {
        let first = self.local.first();
        let next =
            self.dispatches.on_outcome(index, outcome, |(message, source), filter, tried| {
                let targets = self.scratch.targets.get_or_insert_default();
                self.routes.targets(&message.topic, targets);
                let near = source
                    .home
                    .or(first)
                    .and_then(|it| self.homes.get(it))
                    .map(|it| (it.id, &it.view));
                self.chooser.choose(near, message, filter, (members_of(targets, filter), tried))
            });
        match next {
            Some(Next::Try(attempt)) => self.send_attempt(attempt),
            Some(Next::End { ticket, outcome, dropped }) => {
                if let Some((home, filter)) = first.zip(dropped.as_ref()) {
                    self.note_group_drop(home, filter);
                }
                if dropped.is_some() {
                    self.shared.metrics.count_drop(DropReason::QueueFull);
                }
                self.release(ticket, outcome);
            }
            None => {}
        }
    }

    /// Delivers the message to one group member on this worker, or passes it to a worker that is
    /// not in the bit mask `passed`. If all members are full, the message waits on this worker.
    pub(super) fn deliver_group(
        &mut self,
        home: HomeKey,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
        passed: u64,
    ) -> Matched {
        let offered = self.offer_unless_queued(home, message, filter, ticket);
        if offered == Offered::Taken {
            return Matched::Taken;
        }
        if self.pass_on(home, message, filter, ticket, passed) {
            return Matched::Asked;
        }
        if offered == Offered::NoMembers {
            return Matched::Nobody;
        }
        // Nobody chooses again for QoS 0, so try the rest of this node from here.
        if !message.qos.is_acknowledged()
            && self.pass_to_homes(message, filter, self.other_members(home, filter))
        {
            return Matched::Taken;
        }
        let backlog = self.homes.get_mut(home).map(|it| &mut it.groups.backlog);
        if backlog.is_some_and(|it| it.push(message, filter, ticket, self.now)) {
            self.tickets.hold(ticket);
        } else {
            self.give_up_on(home, message, filter);
            self.refuse_ticket(ticket);
        }
        Matched::Asked
    }

    /// The workers on which this node's other homes have online members of a group, in random order.
    #[cold]
    fn other_members(&self, own: HomeKey, filter: &SharedFilter) -> Vec<(u64, HomeKey)> {
        let (mut found, mut shares) = (Vec::new(), Vec::new());
        let others = self
            .local
            .keys()
            .into_iter()
            .filter(|it| *it != own)
            .filter_map(|it| self.homes.get(it));
        for other in others.filter(|it| it.view.count(filter).online > 0) {
            other.view.members(filter, &mut shares);
            found.extend(
                shares.iter().filter(|(_, members)| *members > 0).map(|it| (it.0, other.key)),
            );
        }
        found.shuffle(&mut rand::rng());
        found
    }

    /// Passes a QoS 0 message to the last of `partitions`, which try their members in turn. Returns
    /// false if none is left.
    fn pass_to_homes(
        &self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        mut partitions: Vec<(u64, HomeKey)>,
    ) -> bool {
        let (bytes, shared) = (message.payload.len(), &self.shared);
        let next = std::iter::from_fn(|| partitions.pop())
            .find(|it| shared.worker(it.0).reserve(1, bytes));
        let Some((worker, home)) = next else { return false };
        let (message, filter) = (message.clone(), filter.clone());
        shared.worker(worker).send(Mail::Task(Box::new(move |worker| {
            worker.mailbox().release(1, bytes);
            if worker.offer_unless_queued(home, &message, &filter, None) != Offered::Taken
                && !worker.pass_to_homes(&message, &filter, partitions)
            {
                worker.note_group_drop(home, &filter);
                worker.shared.metrics.count_drop(DropReason::QueueFull);
            }
            worker.count_mail(1, bytes);
        })));
        true
    }

    /// Like [`Self::offer_group`], but the message does not overtake those in the group's backlog.
    fn offer_unless_queued(
        &mut self,
        home: HomeKey,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> Offered {
        if self.homes.get(home).is_some_and(|it| it.groups.backlog.has_queue(filter)) {
            return Offered::AllFull;
        }
        self.offer_group(home, message, filter, ticket)
    }

    /// Offers the message to the home's members on this worker in turn.
    fn offer_group(
        &mut self,
        home: HomeKey,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> Offered {
        let mut tried = Vec::new();
        while let Some(partition) = self.homes.get_mut(home)
            && let Some((index, options)) = partition.table.pick(filter, message, &tried)
        {
            let is_full = partition.slots.at_mut(index).is_some_and(|slot| !slot.has_room())
                || self.offer((home, index), message, &options, ticket)
                    == Some(DropReason::QueueFull);
            if !is_full {
                self.homes
                    .get_mut(home)
                    .into_iter()
                    .for_each(|it| it.groups.backlog.mark_progress(filter));
                return Offered::Taken;
            }
            tried.push(u64::from(index));
        }
        if tried.is_empty() { Offered::NoMembers } else { Offered::AllFull }
    }

    /// Passes a message that no member on this worker accepted to another worker with members.
    /// `passed` is the bit mask of workers already tried. Returns false if no worker is left.
    pub(super) fn pass_on(
        &mut self,
        home: HomeKey,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
        passed: u64,
    ) -> bool {
        let Some(partition) = self.homes.get_mut(home) else { return false };
        let passed = passed | 1 << self.id;
        let chosen =
            partition.groups.chooser.choose_other(&partition.view, message, filter, passed);
        let Some(worker) = chosen else { return false };
        self.deliver_to((worker, home), message, Some((filter.clone(), passed)), ticket);
        true
    }

    /// Gives up on a message because the queues of all group members in a home are full. Counts the
    /// drop, unless the publisher's worker can still try other homes; that worker then counts any drop.
    fn give_up_on(&mut self, home: HomeKey, message: &Message, filter: &Arc<SharedFilter>) {
        let (targets, id) =
            (self.scratch.targets.get_or_insert_default(), self.homes.get(home).map(|it| it.id));
        self.routes.targets(&message.topic, targets);
        let is_alone = members_of(targets, filter).iter().all(|(home, _)| Some(*home) == id);
        let is_subgroup = subgroup::node_of(&filter.group).is_some();
        if (is_alone && !is_subgroup) || !message.qos.is_acknowledged() {
            self.note_group_drop(home, filter);
            self.shared.metrics.count_drop(DropReason::QueueFull);
            if spanmq_trace::is_on() {
                super::trace::message(message, spanmq_trace::Kind::Dropped, Some("group_full"));
            }
        }
    }

    /// Lists the group among the full queues.
    fn note_group_drop(&mut self, home: HomeKey, filter: &Arc<SharedFilter>) {
        if let Some(partition) = self.homes.get_mut(home) {
            partition.groups.backlog.note_drop(filter, self.now);
        }
    }

    /// Delivers the messages that wait because all members of their shared group had full queues,
    /// to members that now have space.
    pub(super) fn serve_waiting(&mut self, home: HomeKey) {
        let Some(partition) = self.homes.get(home).filter(|it| !it.groups.backlog.is_empty())
        else {
            return;
        };
        for filter in partition.groups.backlog.filters() {
            while let Some(waiting) =
                self.homes.get_mut(home).and_then(|it| it.groups.backlog.pop(&filter))
            {
                let ticket = waiting.ticket;
                let outcome = match self.offer_group(home, &waiting.message, &filter, Some(ticket))
                {
                    Offered::Taken => Outcome::Held,
                    Offered::NoMembers => Outcome::NoSubscribers,
                    Offered::AllFull => {
                        let backlog = self.homes.get_mut(home).map(|it| &mut it.groups.backlog);
                        let expired =
                            backlog.and_then(|it| it.put_back(&filter, waiting, self.now));
                        let Some(message) = expired.map(|it| it.message) else { break };
                        self.give_up_on(home, &message, &filter);
                        Outcome::Refused(ReasonCode::QUOTA_EXCEEDED)
                    }
                };
                self.release(ticket, outcome);
            }
        }
    }
}
