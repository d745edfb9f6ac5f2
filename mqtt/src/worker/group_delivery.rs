//! Delivers shared-subscription messages to this worker's group members.
//!
//! A member with a full queue is skipped. If all are full, the message passes to another worker. If
//! all members on this node are full, a QoS 1/2 message waits, which slows its publisher instead of
//! losing the message. This backpressure is meant for slow members: once a group has accepted
//! nothing for a while, its messages no longer wait.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{DropReason, Message};
use spanmq_topic::SharedFilter;

use super::Worker;
use super::full_queues::FullQueues;
use super::ticket::Matched;
use crate::ports::{Outcome, members_of};

/// How long a message waits for a member with queue space. After that it goes to another node, is
/// dropped, or is refused with 0x97 (see `ticket::despite_full_queues`).
const WAIT_MAX: Duration = Duration::from_secs(1);
/// A stuck group is reset after this long without a drop, so that its messages may wait again.
const STUCK_RESET: Duration = Duration::from_secs(10);
/// Maximum number of waiting messages across all groups of a worker.
const WAITING_MAX: usize = 100_000;

/// Messages that wait because the queues of all group members are full.
#[derive(Default)]
pub(super) struct GroupBacklog {
    groups: HashMap<Arc<SharedFilter>, VecDeque<BackloggedMessage>>,
    len: usize,
    /// Groups whose members are all full: since when, and the time of the last dropped message.
    stuck: HashMap<Arc<SharedFilter>, (Instant, Option<Instant>)>,
}

impl GroupBacklog {
    /// Clears a group's stuck state after a member has accepted a message.
    fn mark_progress(&mut self, filter: &SharedFilter) {
        if !self.stuck.is_empty() {
            self.stuck.remove(filter);
        }
    }

    /// Whether a message may wait for a group whose members are all full.
    fn may_wait(&mut self, filter: &Arc<SharedFilter>, now: Instant) -> bool {
        let (since, _) = *self.stuck.entry(filter.clone()).or_insert((now, None));
        self.len < WAITING_MAX && now.saturating_duration_since(since) < WAIT_MAX
    }

    fn give_up(&mut self, filter: &Arc<SharedFilter>, now: Instant) {
        self.stuck.entry(filter.clone()).or_insert((now, None)).1 = Some(now);
    }

    /// Adds the groups that have recently dropped messages to `queues`.
    pub(super) fn report_full(&mut self, now: Instant, queues: &mut FullQueues) {
        let is_past = |at: Instant| now.saturating_duration_since(at) >= STUCK_RESET;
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
    /// Delivers the message to one group member on this worker, or passes it to a worker that is
    /// not in the bit mask `passed`. If all members are full, the message waits on this worker.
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
            self.backlog.mark_progress(filter);
            return Matched::Taken;
        }
        if self.pass_on(message, filter, ticket, passed) {
            return Matched::Asked;
        }
        if offered == Some(false) {
            return Matched::Nobody;
        }
        self.add_to_backlog(message, filter, ticket);
        Matched::Asked
    }

    /// Offers the message to this worker's members in turn. Returns `Some(true)` if one accepted
    /// it, `Some(false)` if there are no members, and `None` if all are full.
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

    /// Whether the session can accept a message. Checked before offering, so that a message that
    /// goes to another member is not counted as dropped.
    fn may_take(&mut self, slot: u32) -> bool {
        let slot = self.slots.at_mut(slot);
        slot.is_none_or(|slot| {
            let is_persistent = slot.session.is_persistent();
            !slot.unsaved && (is_persistent || slot.session.inbox_room() > 0)
        })
    }

    fn add_to_backlog(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) {
        let may_wait = self.backlog.may_wait(filter, self.now);
        let Some(ticket) = ticket.filter(|_| may_wait) else {
            self.give_up_on(message, filter);
            return self.refuse_ticket(ticket);
        };
        self.tickets.hold(ticket);
        self.backlog.len += 1;
        let (message, until) = (message.clone(), self.now + WAIT_MAX);
        let queue = self.backlog.groups.entry(filter.clone()).or_default();
        queue.push_back(BackloggedMessage { message, ticket, until });
    }

    /// Gives up on a message because all members on this node are full. The drop is counted here
    /// unless the publisher's node can still try members on other nodes, in which case it counts.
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

    /// Delivers waiting messages to members that have queue space. Returns whether any were
    /// waiting.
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
                        self.backlog.mark_progress(&filter);
                        Outcome::Held
                    }
                    Some(false) => Outcome::NoSubscribers,
                    None if until > self.now => {
                        self.wait_again(&filter, BackloggedMessage { message, ticket, until });
                        break;
                    }
                    None => {
                        self.give_up_on(&message, &filter);
                        Outcome::Refused(ReasonCode::QUOTA_EXCEEDED)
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
