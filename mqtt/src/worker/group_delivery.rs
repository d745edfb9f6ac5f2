//! Shared groups of this worker: a member that is full is passed over, a worker whose members all
//! are passes the message on, and when nobody on this node has room an acknowledged message waits,
//! which slows its publisher down instead of losing it. That is for members that are slow: where none
//! has taken anything for a while, nobody waits any more.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use spanmq_clock::Instant;
use spanmq_session::{DropReason, Message};
use spanmq_topic::SharedFilter;

use super::Worker;
use super::full_queues::FullQueues;
use super::ticket::Matched;
use crate::ports::{Outcome, members_of};

/// How long a message waits for room; then it is for another node, or lost, or its publisher is told
/// 0x97 (`ticket::despite_full_queues`).
const WAIT_MAX: Duration = Duration::from_secs(1);
/// A group that has lost nothing for so long is waited for again.
const FORGOTTEN: Duration = Duration::from_secs(10);
/// Messages that wait in all groups of a worker.
const WAITING_MAX: usize = 100_000;

/// Messages for which no member has room.
#[derive(Default)]
pub(super) struct GroupBacklog {
    groups: HashMap<Arc<SharedFilter>, VecDeque<BackloggedMessage>>,
    len: usize,
    /// Groups of which no member has had room since then, and when the last message was given up.
    stuck: HashMap<Arc<SharedFilter>, (Instant, Option<Instant>)>,
}

impl GroupBacklog {
    /// A member has taken a message.
    fn moves_on(&mut self, filter: &SharedFilter) {
        if !self.stuck.is_empty() {
            self.stuck.remove(filter);
        }
    }

    /// Whether a message may wait for a group without room.
    fn is_worth_it(&mut self, filter: &Arc<SharedFilter>, now: Instant) -> bool {
        let (since, _) = *self.stuck.entry(filter.clone()).or_insert((now, None));
        self.len < WAITING_MAX && now.saturating_duration_since(since) < WAIT_MAX
    }

    fn give_up(&mut self, filter: &Arc<SharedFilter>, now: Instant) {
        self.stuck.entry(filter.clone()).or_insert((now, None)).1 = Some(now);
    }

    /// Adds the groups that lose messages.
    pub(super) fn report_full(&mut self, now: Instant, queues: &mut FullQueues) {
        let is_past = |at: Instant| now.saturating_duration_since(at) >= FORGOTTEN;
        self.stuck.retain(|_, (since, lost)| !is_past(lost.unwrap_or(*since)));
        let lose = self.stuck.iter().filter(|(_, (_, lost))| lost.is_some());
        lose.for_each(|(filter, _)| queues.add(filter.to_string().into()));
    }
}

struct BackloggedMessage {
    message: Arc<Message>,
    ticket: u32,
    until: Instant,
}

impl Worker {
    /// Gives the message to one member of a group: on this worker, or on one that has not `passed`
    /// it yet. If all are full it waits here.
    pub(super) fn deliver_group(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
        passed: u64,
    ) -> Matched {
        let behind_others = self.backlog.groups.contains_key(filter);
        let offered = if behind_others { None } else { self.offer_group(message, filter, ticket) };
        if offered == Some(true) {
            self.backlog.moves_on(filter);
            return Matched::Taken;
        }
        if self.pass_on(message, filter, ticket, passed) {
            return Matched::Asked;
        }
        if offered == Some(false) {
            return Matched::Nobody;
        }
        self.wait_for_room(message, filter, ticket);
        Matched::Asked
    }

    /// `None`: all members are full.
    fn offer_group(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> Option<bool> {
        let mut tried = Vec::new();
        while let Some((slot, options)) = self.table.pick(filter, message, &tried) {
            let full = !self.may_take(slot)
                || self.offer(slot, message, &options, ticket) == Some(DropReason::QueueFull);
            if !full {
                return Some(true);
            }
            tried.push(u64::from(slot));
        }
        tried.is_empty().then_some(false)
    }

    /// Looked at first, so that a message that goes elsewhere is not counted as lost.
    fn may_take(&mut self, slot: u32) -> bool {
        let slot = self.slots.at_mut(slot);
        slot.is_none_or(|slot| {
            let is_persistent = slot.session.is_persistent();
            !slot.unsaved && (is_persistent || slot.session.inbox_room() > 0)
        })
    }

    fn wait_for_room(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) {
        let is_worth_it = self.backlog.is_worth_it(filter, self.now);
        let Some(ticket) = ticket.filter(|_| is_worth_it) else {
            self.give_up_on(message, filter);
            return self.refuse_ticket(ticket);
        };
        self.tickets.hold(ticket);
        self.backlog.len += 1;
        let (message, until) = (message.clone(), self.now + WAIT_MAX);
        let queue = self.backlog.groups.entry(filter.clone()).or_default();
        queue.push_back(BackloggedMessage { message, ticket, until });
    }

    /// No member on this node has room. If other nodes have members, the publisher's node tries those, and
    /// counts the message if they are full too.
    fn give_up_on(&mut self, message: &Message, filter: &Arc<SharedFilter>) {
        let mut targets = std::mem::take(&mut self.scratch.targets);
        self.routes.targets(&message.topic, &mut targets);
        let me = self.shared.ports.identity.node;
        let is_alone = members_of(&targets, filter).iter().all(|(node, _)| *node == me);
        self.scratch.targets = targets;
        if is_alone || !message.qos.is_acknowledged() {
            self.count_group_drop(filter);
        }
    }

    pub(super) fn count_group_drop(&mut self, filter: &Arc<SharedFilter>) {
        self.backlog.give_up(filter, self.now);
        self.shared.metrics.count_drop(DropReason::QueueFull);
    }

    /// Gives waiting messages to members that have room again. True: there were some.
    pub(super) fn serve_waiting(&mut self) -> bool {
        if self.backlog.len == 0 {
            return false;
        }
        let filters: Vec<_> = self.backlog.groups.keys().cloned().collect();
        for filter in filters {
            while let Some(entry) = self.next_waiting(&filter) {
                let BackloggedMessage { message, ticket, until } = entry;
                let outcome = match self.offer_group(&message, &filter, Some(ticket)) {
                    Some(true) => {
                        self.backlog.moves_on(&filter);
                        Outcome::Held
                    }
                    Some(false) => Outcome::NoSubscribers,
                    None if until > self.now => {
                        self.wait_again(&filter, BackloggedMessage { message, ticket, until });
                        break;
                    }
                    None => {
                        self.give_up_on(&message, &filter);
                        Outcome::Refused(0x97)
                    }
                };
                self.release(ticket, outcome);
            }
        }
        true
    }

    fn next_waiting(&mut self, filter: &SharedFilter) -> Option<BackloggedMessage> {
        let queue = self.backlog.groups.get_mut(filter)?;
        let entry = queue.pop_front();
        if entry.is_some() {
            self.backlog.len -= 1;
        } else {
            self.backlog.groups.remove(filter);
        }
        entry
    }

    fn wait_again(&mut self, filter: &SharedFilter, entry: BackloggedMessage) {
        if let Some(queue) = self.backlog.groups.get_mut(filter) {
            queue.push_front(entry);
            self.backlog.len += 1;
        }
    }
}
