//! Chooses the home that gets a shared-subscription message, as `groups` decides, and tries others if
//! that one refuses it.

use std::sync::Arc;

use rand::seq::SliceRandom as _;
use spanmq_session::{DropReason, Message, SharedStrategy};
use spanmq_state::{SharedGroup, subgroup};
use spanmq_topic::{SharedFilter, TopicFilter};
use spanmq_trace::{Cause, Kind};

use super::Router;
use super::to_homes::RouteCx;
use crate::ports::{Done, Forward, HomeId, Outcome, Outcomes, members_of};
use crate::routing::balancers::GroupBalancers;
use crate::worker::context::WorkerCx;
use crate::worker::disk_space::rerouted;
use crate::worker::groups::{Attempt, Dispatch, Dispatches, HomeChooser, Next, preferred, sought};
use crate::worker::lane_of;
use crate::worker::losses;
use crate::worker::mail::{HomeKey, Mail};
use crate::worker::partition::Partitions;
use crate::worker::source::Source;
use crate::worker::ticket::{Matched, Owner};
use crate::worker::trace;

/// Sends each shared-group message to one home that has a member.
pub(super) struct GroupRouter {
    /// Picks the home that receives a message for a shared group.
    pub(super) chooser: HomeChooser,
    /// Tries other homes if the chosen one does not accept the message.
    dispatches: Dispatches,
}

impl GroupRouter {
    pub(super) fn new(balancers: Arc<GroupBalancers>) -> Self {
        Self { chooser: HomeChooser::new(balancers), dispatches: Dispatches::default() }
    }

    /// Routes the message to one member of each group that matches its topic.
    pub(super) fn route_groups(
        &mut self,
        cx: &mut RouteCx<'_>,
        message: &Arc<Message>,
        matched: &[Arc<SharedGroup>],
        source: &Source,
        ticket: Option<u32>,
    ) -> Matched {
        let mut met = Matched::Nobody;
        for (group, subgroups) in subgroup::by_group(matched) {
            if cx.worker.shared.config.shared_strategy == SharedStrategy::Local
                && let Some((filter, to)) = self.choose_local(cx, message, source, group, subgroups)
            {
                met =
                    met.max(self.send_to_chosen(cx, (to, true), message, &filter, source, ticket));
            } else if let Some(filter) = self.chooser.filter_of(group) {
                met =
                    met.max(self.route_group(cx, message, &filter, &group.members, source, ticket));
            }
        }
        met
    }

    /// Chooses among the members on the publisher's node. `None` leaves the choice to the whole group.
    fn choose_local(
        &mut self,
        cx: &RouteCx<'_>,
        message: &Message,
        source: &Source,
        group: &Arc<SharedGroup>,
        subgroups: &[Arc<SharedGroup>],
    ) -> Option<(Arc<SharedFilter>, HomeId)> {
        let node = source.publisher.and_then(|key| cx.homes.slot(key)?.node.as_ref());
        let node = node.unwrap_or(&cx.worker.shared.ports.identity.name);
        let local = preferred(group, subgroups, node)?;
        let filter = self.chooser.filter_of(local)?;
        let chosen = self.choose_home(cx, (message, source), &filter, (&local.members, &[]))?;
        Some((filter, chosen))
    }

    /// Chooses one of the homes with `members` that is not `tried`.
    fn choose_home(
        &mut self,
        cx: &RouteCx<'_>,
        (message, source): (&Message, &Source),
        filter: &Arc<SharedFilter>,
        candidates: (&[(HomeId, u32)], &[HomeId]),
    ) -> Option<HomeId> {
        let near =
            cx.local.near(source).and_then(|it| cx.homes.get(it)).map(|it| (it.cx.id, &it.cx.view));
        self.chooser.choose(near, message, filter, candidates)
    }

    /// Routes the message to one group member in the cluster. `replicated` has the member counts
    /// per home.
    pub(super) fn route_group(
        &mut self,
        cx: &mut RouteCx<'_>,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        replicated: &[(HomeId, u32)],
        source: &Source,
        ticket: Option<u32>,
    ) -> Matched {
        let near = cx.local.near(source).and_then(|it| cx.homes.get(it)).map(|it| it.cx.id);
        let has_others = replicated.iter().any(|(home, _)| Some(*home) != near);
        let chosen = match has_others || self.chooser.is_sticky() {
            true => self.choose_home(cx, (message, source), filter, (replicated, &[])),
            false => near,
        };
        chosen.map_or(Matched::Nobody, |to| {
            self.send_to_chosen(cx, (to, has_others), message, filter, source, ticket)
        })
    }

    /// With `has_others`, an acknowledged message that the home does not take goes to other members.
    #[inline]
    fn send_to_chosen(
        &mut self,
        cx: &mut RouteCx<'_>,
        (home, has_others): (HomeId, bool),
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        source: &Source,
        ticket: Option<u32>,
    ) -> Matched {
        let Some(ticket) = ticket.filter(|_| has_others) else {
            return send_to_members(cx, (home, false), message, filter, source, ticket);
        };
        self.dispatch(cx, Dispatch::new(message, filter, *source, ticket, Vec::new()), home);
        Matched::Asked
    }

    /// Sends the message to the chosen home, and tries others if it is refused. The caller must keep
    /// the ticket of `dispatch` open.
    pub(super) fn dispatch(&mut self, cx: &mut RouteCx<'_>, dispatch: Dispatch, to: HomeId) {
        let attempt = self.dispatches.begin(dispatch, to, &mut cx.worker.tickets);
        if let Some((ticket, outcome)) = self.send_attempt(cx, attempt) {
            cx.worker.tickets.record(ticket, outcome);
        }
    }

    /// Returns the ticket of the dispatch and its final outcome, if that is known at once.
    fn send_attempt(&mut self, cx: &mut RouteCx<'_>, attempt: Attempt) -> Option<(u32, Outcome)> {
        let Attempt { index, to, message, filter, source, has_alternative } = attempt;
        let ticket = cx.worker.tickets.open(Owner::GroupDispatch { index });
        let met =
            send_to_members(cx, (to, has_alternative), &message, &filter, &source, Some(ticket));
        let (_, outcome) = cx.worker.tickets.release(ticket, met.outcome())?;
        self.on_outcome(cx, index, outcome)
    }

    fn on_outcome(
        &mut self,
        cx: &mut RouteCx<'_>,
        index: u32,
        outcome: Outcome,
    ) -> Option<(u32, Outcome)> {
        let next =
            self.dispatches.on_outcome(index, outcome, |(message, source), filter, tried| {
                let targets = cx.worker.scratch.targets.get_or_insert_default();
                cx.worker.routes.targets(&message.topic, targets);
                let near = cx.local.near(source).and_then(|it| cx.homes.get(it));
                let near = near.map(|it| (it.cx.id, &it.cx.view));
                self.chooser.choose(near, message, filter, (members_of(targets, filter), tried))
            });
        match next? {
            Next::Try(attempt) => self.send_attempt(cx, attempt),
            Next::End { ticket, outcome, dropped } => {
                if let Some((message, filter)) = dropped {
                    count_group_drop(cx.worker, cx.homes, cx.local.first(), (&message, &filter));
                }
                Some((ticket, outcome))
            }
        }
    }
}

impl Router {
    /// Handles the outcome of an attempt to send a message to a home. If no other home is tried or
    /// awaited, returns the message's ticket with its final outcome.
    pub(crate) fn on_dispatched(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        index: u32,
        outcome: Outcome,
    ) -> Option<(u32, Outcome)> {
        let cx = &mut RouteCx { worker, homes, local: &mut self.local };
        self.groups.on_outcome(cx, index, outcome)
    }

    /// Chooses new members, on any node, for messages that were queued for group members on another
    /// node that have since left.
    pub(crate) fn choose_again(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        forwards: Vec<Forward>,
        done: Done<Outcomes>,
    ) {
        let cx = &mut RouteCx { worker, homes, local: &mut self.local };
        let batch = cx.worker.tickets.open_batch(forwards.len(), done);
        let mut targets = cx.worker.scratch.targets.take().unwrap_or_default();
        for (index, Forward { message, groups, lane, .. }) in forwards.into_iter().enumerate() {
            let (message, source) = (rerouted(&message), Source::new(None, lane));
            let ticket = cx.worker.tickets.open(Owner::of_peer(batch, index, None));
            cx.worker.routes.targets(&message.topic, &mut targets);
            for (group, filter) in groups {
                let Ok(filter) = TopicFilter::new(filter) else { continue };
                let group = subgroup::group_of(&group).into();
                let filter = Arc::new(SharedFilter { group, filter });
                let members = members_of(&targets, &filter);
                if let Some(to) =
                    self.groups.choose_home(cx, (&message, &source), &filter, (members, &[]))
                {
                    let dispatch = Dispatch::new(&message, &filter, source, ticket, Vec::new());
                    self.groups.dispatch(cx, dispatch, to);
                }
            }
            cx.worker.tickets.release_in_batch(ticket, Outcome::NoSubscribers);
        }
        cx.worker.scratch.targets = Some(targets);
        cx.worker.tickets.close_batch(batch);
    }

    /// Offers a QoS 0 message for which all members in a home were full to the rest of this node,
    /// because nobody else chooses again for it.
    pub(crate) fn pass_overflow(
        &self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        home: HomeKey,
        (message, filter): (&Arc<Message>, &Arc<SharedFilter>),
        ticket: Option<u32>,
    ) {
        if !pass_to_homes(worker, message, filter, self.other_members(homes, home, filter))
            && let Some(partition) = homes.get_mut(home)
        {
            partition.wait_for_space(worker, message, filter, ticket);
        }
    }

    /// Sends a QoS 0 message that no member in `home` may read to a home that its address does not list.
    pub(crate) fn pass_unread(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        home: HomeKey,
        (message, address): (&Arc<Message>, &Arc<SharedFilter>),
    ) {
        let Some((group, tried)) = sought(address) else { return };
        let targets = worker.scratch.targets.get_or_insert_default();
        worker.routes.targets(&message.topic, targets);
        let candidates = (members_of(targets, &group), &tried[..]);
        let Some(to) = self.groups.chooser.choose(None, message, address, candidates) else {
            return trace::message(message, Kind::Dropped, Some(Cause::NoMember));
        };
        let source = Source::new(home, lane_of(&message.from));
        let mut cx = RouteCx { worker, homes, local: &mut self.local };
        cx.send_to_home((to, Some((address, false))), message, &source, None);
    }

    /// The workers on which this node's other homes have online members of a group, in random order.
    #[cold]
    fn other_members(
        &self,
        homes: &Partitions,
        own: HomeKey,
        filter: &SharedFilter,
    ) -> Vec<(u64, HomeKey)> {
        let (mut found, mut shares) = (Vec::new(), Vec::new());
        let others =
            self.local.keys().into_iter().filter(|it| *it != own).filter_map(|it| homes.get(it));
        for other in others.filter(|it| it.cx.view.count(filter).online > 0) {
            other.cx.view.members(filter, &mut shares);
            found.extend(
                shares.iter().filter(|(_, members)| *members > 0).map(|it| (it.0, other.cx.key)),
            );
        }
        found.shuffle(&mut rand::rng());
        found
    }
}

fn send_to_members(
    cx: &mut RouteCx<'_>,
    (home, has_alternative): (HomeId, bool),
    message: &Arc<Message>,
    filter: &Arc<SharedFilter>,
    source: &Source,
    ticket: Option<u32>,
) -> Matched {
    match source.home.filter(|own| cx.homes.get(*own).is_some_and(|it| it.cx.id == home)) {
        Some(own) => cx
            .homes
            .get_mut(own)
            .map_or(Matched::Nobody, |it| it.route_group(cx.worker, message, filter, ticket)),
        None => cx.send_to_home((home, Some((filter, has_alternative))), message, source, ticket),
    }
}

/// Lists the group among the full queues, in one of the homes, and counts a dropped message.
fn count_group_drop(
    worker: &WorkerCx,
    homes: &mut Partitions,
    home: Option<HomeKey>,
    (message, filter): (&Message, &Arc<SharedFilter>),
) {
    trace::message(message, Kind::Dropped, Some(Cause::GroupFull));
    if let Some(home) = home.and_then(|it| homes.cx(it)) {
        home.groups.backlog.note_drop(filter, worker.now);
    }
    worker.shared.metrics.count_drop(DropReason::QueueFull);
    losses::of_full_group(worker, (message, filter));
}

/// Passes a QoS 0 message to the last of `partitions`, which try their members in turn. Returns
/// false if none is left.
fn pass_to_homes(
    worker: &WorkerCx,
    message: &Arc<Message>,
    filter: &Arc<SharedFilter>,
    mut partitions: Vec<(u64, HomeKey)>,
) -> bool {
    let (bytes, shared) = (message.payload.len(), &worker.shared);
    let next =
        std::iter::from_fn(|| partitions.pop()).find(|it| shared.worker(it.0).reserve(1, bytes));
    let Some((worker, home)) = next else { return false };
    let (message, filter) = (message.clone(), filter.clone());
    shared.worker(worker).send(Mail::Task(Box::new(move |worker| {
        let (cx, homes) = (&mut worker.cx, &mut worker.homes);
        cx.mailbox().release(1, bytes);
        if !homes.get_mut(home).is_some_and(|it| it.offer_qos0(cx, &message, &filter))
            && !pass_to_homes(cx, &message, &filter, partitions)
        {
            count_group_drop(cx, homes, Some(home), (&message, &filter));
        }
        worker.count_mail(1, bytes);
    })));
    true
}
