//! Chooses the home that gets a shared-subscription message, as `groups` decides, and tries others if
//! that one refuses it.

use std::sync::Arc;

use rand::seq::SliceRandom as _;
use spanmq_session::{DropReason, Message, SharedStrategy};
use spanmq_state::{SharedGroup, subgroup};
use spanmq_topic::{SharedFilter, TopicFilter};

use super::Worker;
use super::groups::{Attempt, Dispatch, Next, Preferred, preferred};
use super::mail::{HomeKey, Mail};
use super::source::Source;
use super::ticket::{Matched, Owner};
use crate::ports::{Done, Forward, HomeId, Outcome, Outcomes, members_of};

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
            if self.cx.shared.config.shared_strategy == SharedStrategy::Local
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
        let node = node.unwrap_or(&self.cx.shared.ports.identity.name);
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
        let near =
            self.near(source).and_then(|it| self.homes.get(it)).map(|it| (it.cx.id, &it.cx.view));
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
        let near = self.near(source).and_then(|it| self.homes.get(it)).map(|it| it.cx.id);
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
        match source.home.filter(|own| self.homes.get(*own).is_some_and(|it| it.cx.id == home)) {
            Some(own) => self
                .in_home(own, |it, worker| it.route_group(worker, message, filter, ticket))
                .unwrap_or(Matched::Nobody),
            None => {
                self.send_to_home((home, Some((filter, has_alternative))), message, source, ticket)
            }
        }
    }

    /// Chooses new members, on any node, for messages that were queued for group members on another
    /// node that have since left.
    pub(crate) fn choose_again(&mut self, forwards: Vec<Forward>, done: Done<Outcomes>) {
        let batch = self.cx.tickets.open_batch(forwards.len(), done);
        let mut targets = self.cx.scratch.targets.take().unwrap_or_default();
        for (index, Forward { message, groups, lane, .. }) in forwards.into_iter().enumerate() {
            let (message, source) =
                (super::disk_space::rerouted(&message), Source::new(None, lane));
            let ticket = self.cx.tickets.open(Owner::of_peer(batch, index));
            self.cx.routes.targets(&message.topic, &mut targets);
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
        self.cx.scratch.targets = Some(targets);
        self.cx.tickets.close_batch(batch);
    }

    /// Sends the message to the chosen home, and tries others if it is refused.
    pub(super) fn dispatch(&mut self, dispatch: Dispatch, to: HomeId) {
        let attempt = self.dispatches.begin(dispatch, to, &mut self.cx.tickets);
        self.send_attempt(attempt);
    }

    fn send_attempt(&mut self, attempt: Attempt) {
        let Attempt { index, to, message, filter, source, has_alternative } = attempt;
        let ticket = self.cx.tickets.open(Owner::GroupDispatch { index });
        let met =
            self.send_to_members((to, has_alternative), &message, &filter, &source, Some(ticket));
        self.release(ticket, met.outcome());
    }

    pub(super) fn on_dispatched(&mut self, index: u32, outcome: Outcome) {
        let first = self.local.first();
        let next =
            self.dispatches.on_outcome(index, outcome, |(message, source), filter, tried| {
                let targets = self.cx.scratch.targets.get_or_insert_default();
                self.cx.routes.targets(&message.topic, targets);
                let near = source
                    .home
                    .or(first)
                    .and_then(|it| self.homes.get(it))
                    .map(|it| (it.cx.id, &it.cx.view));
                self.chooser.choose(near, message, filter, (members_of(targets, filter), tried))
            });
        match next {
            Some(Next::Try(attempt)) => self.send_attempt(attempt),
            Some(Next::End { ticket, outcome, dropped }) => {
                if let Some(filter) = dropped {
                    self.count_group_drop(first, &filter);
                }
                self.release(ticket, outcome);
            }
            None => {}
        }
    }

    /// Lists the group among the full queues, in one of the homes, and counts a dropped message.
    fn count_group_drop(&mut self, home: Option<HomeKey>, filter: &Arc<SharedFilter>) {
        if let Some(home) = home.and_then(|it| self.homes.cx(it)) {
            home.groups.backlog.note_drop(filter, self.cx.now);
        }
        self.cx.shared.metrics.count_drop(DropReason::QueueFull);
    }

    /// Offers the QoS 0 messages for which all members in a home were full to the rest of this node,
    /// because nobody else chooses again for them.
    pub(super) fn pass_overflow(&mut self, home: HomeKey) {
        let Some(cx) = self.homes.cx(home).filter(|it| !it.groups.overflow.is_empty()) else {
            return;
        };
        for (message, filter, ticket) in std::mem::take(&mut cx.groups.overflow) {
            if !self.pass_to_homes(&message, &filter, self.other_members(home, &filter)) {
                self.in_home(home, |it, worker| {
                    it.wait_for_space(worker, &message, &filter, ticket)
                });
            }
            if let Some(ticket) = ticket {
                self.release(ticket, Outcome::Held);
            }
        }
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
        for other in others.filter(|it| it.cx.view.count(filter).online > 0) {
            other.cx.view.members(filter, &mut shares);
            found.extend(
                shares.iter().filter(|(_, members)| *members > 0).map(|it| (it.0, other.cx.key)),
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
        let (bytes, shared) = (message.payload.len(), &self.cx.shared);
        let next = std::iter::from_fn(|| partitions.pop())
            .find(|it| shared.worker(it.0).reserve(1, bytes));
        let Some((worker, home)) = next else { return false };
        let (message, filter) = (message.clone(), filter.clone());
        shared.worker(worker).send(Mail::Task(Box::new(move |worker| {
            worker.cx.mailbox().release(1, bytes);
            if worker.in_home(home, |it, worker| it.offer_qos0(worker, &message, &filter))
                != Some(true)
                && !worker.pass_to_homes(&message, &filter, partitions)
            {
                worker.count_group_drop(Some(home), &filter);
            }
            worker.count_mail(1, bytes);
        })));
        true
    }
}
