//! Chooses the node, and on this node the worker, that receives a shared-subscription message.

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::Message;
use spanmq_state::{MemberCount, NodeId, SharedGroup};
use spanmq_topic::{SharedFilter, TopicFilter};

use super::Worker;
use super::mail::{Delivery, TicketAddress};
use super::ticket::{Matched, Owner};
use crate::ports::{BUSY, Done, Forward, Outcome, Outcomes, UNREACHABLE, members_of};
use crate::routing::balancers::GroupBalancer;

/// Maximum number of shared groups whose parsed filter and balancer a worker caches.
const GROUPS_MAX: usize = 4_096;

/// The location of the chosen group member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Chosen {
    Node(NodeId),
    Worker(u16),
}

/// A message in transit to a member of a group that spans several nodes. Their number is bounded,
/// like that of tickets, by the publishers' limits on unacknowledged messages.
pub(super) struct GroupDispatch {
    message: Arc<Message>,
    filter: Arc<SharedFilter>,
    lane: u64,
    /// The ticket that receives the final outcome.
    ticket: u32,
    tried: Vec<NodeId>,
    /// The first unreachable node with members. The message is queued for it if no other accepts.
    unreachable: Option<NodeId>,
    /// The refusal code, if a node's members were all full or busy.
    full: Option<ReasonCode>,
    /// Whether all nodes were tried, and the message is being queued for the unreachable one.
    kept: bool,
}

impl Worker {
    /// Returns the group's parsed name and filter, cached per version of the replicated group.
    pub(super) fn group_filter(&mut self, group: &Arc<SharedGroup>) -> Option<Arc<SharedFilter>> {
        let address = Arc::as_ptr(group) as usize;
        if let Some((_, filter)) = self.group_filters.get(&address) {
            return Some(filter.clone());
        }
        if self.group_filters.len() >= GROUPS_MAX {
            self.group_filters.clear();
        }
        let filter = TopicFilter::new(group.filter.clone()).ok()?;
        let filter = Arc::new(SharedFilter { group: group.group.clone(), filter });
        // Keep a reference to the group, so that its address (the cache key) cannot be reused.
        self.group_filters.insert(address, (group.clone(), filter.clone()));
        Some(filter)
    }

    /// Returns the group's balancer by reference. Cloning it would make workers contend on its
    /// reference count.
    fn balancer_of(&mut self, filter: &Arc<SharedFilter>) -> &GroupBalancer {
        if self.balancers.len() >= GROUPS_MAX && !self.balancers.contains_key(filter) {
            self.balancers.clear();
        }
        self.balancers.entry_ref(filter).or_insert_with(|| self.shared.balancers.of(filter))
    }

    /// Routes the message to one group member in the cluster. For this node it uses the local
    /// member counts, which are newer than the replicated ones.
    pub(super) fn route_group(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        replicated: &[(NodeId, u32)],
        lane: u64,
        ticket: Option<u32>,
    ) -> Matched {
        let mut workers = std::mem::take(&mut self.scratch.workers);
        self.view.members(filter, &mut workers);
        let chosen = self.choose(message, filter, replicated, &workers);
        self.scratch.workers = workers;
        let me = self.shared.ports.identity.node;
        let elsewhere = replicated.iter().any(|(node, _)| *node != me);
        match (chosen, ticket.filter(|_| elsewhere)) {
            (None, _) => Matched::Nobody,
            (Some(chosen), Some(ticket)) => {
                self.dispatch(chosen, message, filter, lane, ticket, Vec::new());
                Matched::Asked
            }
            (Some(Chosen::Node(node)), None) => {
                self.dispatch_to_node(node, message, filter, lane, None);
                Matched::Asked
            }
            (Some(Chosen::Worker(worker)), None) => {
                self.dispatch_to_worker(worker, message, filter, ticket)
            }
        }
    }

    fn choose(
        &mut self,
        message: &Message,
        filter: &Arc<SharedFilter>,
        replicated: &[(NodeId, u32)],
        workers: &[(u64, u32)],
    ) -> Option<Chosen> {
        let me = self.shared.ports.identity.node;
        let mut nodes = std::mem::take(&mut self.scratch.nodes);
        nodes.clear();
        let mut here = workers.iter().map(|(_, members)| members).sum();
        let others = replicated.iter().filter(|(node, _)| *node != me);
        if others.clone().next().is_some() {
            // Offline members are chosen only if no member is online on any node.
            let others = others.map(|(node, count)| (*node, MemberCount::from(*count)));
            let is_online_here = here > 0 && self.view.has_online_besides(filter, u64::MAX);
            let any_online = is_online_here || others.clone().any(|(_, count)| count.online > 0);
            nodes.extend(
                others.map(|(node, it)| (node, if any_online { it.online } else { it.all })),
            );
            here = if any_online && !is_online_here { 0 } else { here };
        }
        nodes.insert(nodes.partition_point(|(node, _)| *node < me), (me, here));
        let (from, now) = (u64::from(self.id), self.now);
        let mut balancer = self.balancer_of(filter).lock();
        let chosen = match balancer.node(&nodes, me, message) {
            Some((node, place)) if node == me => {
                let chosen = balancer.worker(workers, Some(place), message);
                worker_of(chosen.map(|chosen| balancer.nearer(chosen, from, workers, now)))
            }
            Some((node, _)) => Some(Chosen::Node(node)),
            None => None,
        };
        drop(balancer);
        self.scratch.nodes = nodes;
        chosen
    }

    /// Routes a peer's message to a local group member. The peer has already chosen this node.
    pub(super) fn route_group_here(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> Matched {
        let mut workers = std::mem::take(&mut self.scratch.workers);
        self.view.members(filter, &mut workers);
        let (from, now) = (u64::from(self.id), self.now);
        let mut balancer = self.balancer_of(filter).lock();
        let chosen = balancer.worker(&workers, None, message);
        let chosen = worker_of(chosen.map(|chosen| balancer.nearer(chosen, from, &workers, now)));
        drop(balancer);
        self.scratch.workers = workers;
        let Some(Chosen::Worker(worker)) = chosen else { return Matched::Nobody };
        self.dispatch_to_worker(worker, message, filter, ticket)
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

    /// Sends the message to the chosen member, and tries others if it is refused. `ticket` receives
    /// the final outcome. The nodes in `tried` are excluded.
    fn dispatch(
        &mut self,
        chosen: Chosen,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        lane: u64,
        ticket: u32,
        tried: Vec<NodeId>,
    ) {
        self.tickets.hold(ticket);
        let (message, filter) = (message.clone(), filter.clone());
        let (unreachable, full, kept) = (None, None, false);
        let dispatch =
            GroupDispatch { message, filter, lane, ticket, tried, unreachable, full, kept };
        let index = self.dispatches.insert(dispatch);
        self.dispatch_to(chosen, index);
    }

    fn dispatch_to(&mut self, chosen: Chosen, index: usize) {
        let me = self.shared.ports.identity.node;
        let Some(dispatch) = self.dispatches.get_mut(index) else { return };
        let (message, filter, lane) =
            (dispatch.message.clone(), dispatch.filter.clone(), dispatch.lane);
        match chosen {
            Chosen::Node(node) => {
                dispatch.tried.push(node);
                self.dispatch_to_node(node, &message, &filter, lane, Some(index));
            }
            Chosen::Worker(worker) => {
                dispatch.tried.push(me);
                let ticket = self.open_dispatch(index);
                let met = self.dispatch_to_worker(worker, &message, &filter, Some(ticket));
                self.release(ticket, met.outcome());
            }
        }
    }

    fn open_dispatch(&mut self, index: usize) -> u32 {
        let index = u32::try_from(index).expect("fewer than 2^32 messages");
        self.tickets.open(Owner::GroupDispatch { index })
    }

    fn dispatch_to_node(
        &mut self,
        node: NodeId,
        message: &Arc<Message>,
        filter: &SharedFilter,
        lane: u64,
        dispatch: Option<usize>,
    ) {
        let ticket = dispatch.map(|index| self.open_dispatch(index));
        let kept = dispatch
            .and_then(|index| self.dispatches.get(index))
            .is_none_or(|dispatch| dispatch.kept);
        let groups = vec![(filter.group.clone(), filter.filter.as_str().into())];
        let (message, elsewhere) = (message.clone(), !kept);
        let forward = Forward::to_groups(message, groups, lane, elsewhere);
        self.outbox.peer(node).push(forward, ticket);
    }

    /// Handles the outcome from the chosen node or worker. If its members have left, are full or
    /// are unreachable, chooses another node. Each node is tried once.
    pub(super) fn on_dispatched(&mut self, index: u32, outcome: Outcome) {
        let index = index as usize;
        let Some(dispatch) = self.dispatches.get_mut(index) else { return };
        match outcome {
            Outcome::NoSubscribers => {}
            // The chosen node has dropped this QoS 0 message and counted the drop.
            Outcome::Refused(ReasonCode::QUOTA_EXCEEDED)
                if !dispatch.message.qos.is_acknowledged() =>
            {
                return self.end_dispatch(index, outcome);
            }
            Outcome::Refused(UNREACHABLE) => {
                dispatch.unreachable = dispatch.unreachable.or(dispatch.tried.last().copied())
            }
            Outcome::Refused(code @ (ReasonCode::QUOTA_EXCEEDED | BUSY)) => {
                // Prefer `BUSY`, which tells the publisher that a retry may succeed.
                dispatch.full = Some(if dispatch.full == Some(BUSY) { BUSY } else { code });
            }
            Outcome::Held | Outcome::Refused(_) => return self.end_dispatch(index, outcome),
        }
        let chosen = if dispatch.kept { None } else { self.choose_other(index) };
        match chosen {
            Some(chosen) => self.dispatch_to(chosen, index),
            None => self.dispatch_last(index),
        }
    }

    fn choose_other(&mut self, index: usize) -> Option<Chosen> {
        let dispatch = self.dispatches.get(index)?;
        let (message, filter) = (dispatch.message.clone(), dispatch.filter.clone());
        let tried = dispatch.tried.clone();
        let mut targets = std::mem::take(&mut self.scratch.targets);
        self.routes.targets(&message.topic, &mut targets);
        let members = members_of(&targets, &filter).iter().copied();
        let left: Vec<_> = members.filter(|(node, _)| !tried.contains(node)).collect();
        self.scratch.targets = targets;
        let mut workers = Vec::new();
        if !tried.contains(&self.shared.ports.identity.node) {
            self.view.members(&filter, &mut workers);
        }
        self.choose(&message, &filter, &left, &workers)
    }

    /// Called when no reachable member accepts the message. Queues it for an unreachable node with
    /// members if there is one, and otherwise reports the failure.
    fn dispatch_last(&mut self, index: usize) {
        let Some(dispatch) = self.dispatches.get_mut(index) else { return };
        let (full, unreachable) = (dispatch.full, dispatch.unreachable.take());
        let Some(node) = unreachable else {
            // If only one node was tried, that node has counted the drop itself.
            if full == Some(ReasonCode::QUOTA_EXCEEDED) && dispatch.tried.len() > 1 {
                let filter = dispatch.filter.clone();
                self.count_group_drop(&filter);
            }
            return self.end_dispatch(index, full.map_or(Outcome::NoSubscribers, Outcome::Refused));
        };
        dispatch.kept = true;
        self.dispatch_to(Chosen::Node(node), index);
    }

    fn end_dispatch(&mut self, index: usize, outcome: Outcome) {
        if let Some(dispatch) = self.dispatches.try_remove(index) {
            self.release(dispatch.ticket, outcome);
        }
    }

    /// Chooses new members, on any node, for messages that were queued for group members on another
    /// node that have since left.
    pub(crate) fn choose_again(&mut self, forwards: Vec<Forward>, done: Done<Outcomes>) {
        self.begin();
        let batch = self.open_batch(forwards.len(), done);
        let mut targets = std::mem::take(&mut self.scratch.targets);
        for (index, forward) in forwards.into_iter().enumerate() {
            let index = u32::try_from(index).unwrap_or(u32::MAX);
            let ticket = self.tickets.open(Owner::Batch { batch, index, is_publisher: false });
            self.routes.targets(&forward.message.topic, &mut targets);
            for (group, filter) in forward.groups {
                let Ok(filter) = TopicFilter::new(filter) else { continue };
                let filter = Arc::new(SharedFilter { group, filter });
                let mut workers = Vec::new();
                self.view.members(&filter, &mut workers);
                let members = members_of(&targets, &filter);
                let chosen = self.choose(&forward.message, &filter, members, &workers);
                if let Some(chosen) = chosen {
                    let tried = Vec::new();
                    self.dispatch(chosen, &forward.message, &filter, forward.lane, ticket, tried);
                }
            }
            self.release(ticket, Outcome::NoSubscribers);
        }
        self.scratch.targets = targets;
        self.close_batch(batch);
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
        let mut workers = std::mem::take(&mut self.scratch.workers);
        self.view.members(filter, &mut workers);
        workers.retain(|(worker, _)| passed >> worker & 1 == 0);
        let chosen = worker_of(self.balancer_of(filter).lock().worker(&workers, None, message));
        self.scratch.workers = workers;
        let Some(Chosen::Worker(worker)) = chosen else { return false };
        self.hold(ticket);
        let ticket = ticket.map(|ticket| TicketAddress { worker: self.id, ticket });
        let (message, group) = (message.clone(), Some(filter.clone()));
        self.outbox.deliver(worker, Delivery { message, group, passed, ticket, rest: None });
        true
    }

    /// Passes a message to a member on another node, and returns false if there is none. `members`
    /// has the group's member counts for the whole cluster.
    pub(super) fn pass_to_node(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        members: &[(NodeId, u32)],
        lane: u64,
        ticket: u32,
    ) -> bool {
        match self.choose(message, filter, members, &[]) {
            Some(chosen @ Chosen::Node(_)) => {
                let me = self.shared.ports.identity.node;
                self.dispatch(chosen, message, filter, lane, ticket, vec![me]);
                true
            }
            Some(Chosen::Worker(_)) | None => false,
        }
    }
}

fn worker_of(chosen: Option<u64>) -> Option<Chosen> {
    chosen.and_then(|worker| u16::try_from(worker).ok()).map(Chosen::Worker)
}
