//! Lets a QoS 1/2 message wait while all members of its group on this node are full, which slows its
//! publisher instead of losing the message. This backpressure is meant for slow members: once a
//! group has accepted nothing for a while, its messages no longer wait. QoS 0 waits too if it comes
//! from another home.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_hash::HashMap;
use spanmq_session::Message;
use spanmq_topic::SharedFilter;

use crate::routing::group::whole_group;
use crate::worker::full_queues::FullQueues;

/// How long a message waits for a member with queue space. After that it goes to another node, is
/// dropped, or is refused with 0x97 (see `ticket::despite_full_queues`).
const WAIT_MAX: Duration = Duration::from_secs(1);
/// After this long without dropping a message, a shared group whose members' queues were all full
/// gets a fresh start: new messages may wait for queue space again.
const STUCK_RESET: Duration = Duration::from_secs(10);
/// Maximum number of waiting messages across all groups of a worker.
const WAITING_MAX: usize = 100_000;

/// Messages that wait because the queues of all group members are full.
#[derive(Default)]
pub(crate) struct Backlog {
    groups: HashMap<Arc<SharedFilter>, VecDeque<Waiting>>,
    len: usize,
    /// The shared groups whose members' queues are all full. Each has the time at which that began,
    /// and the time of its last dropped message.
    stuck: HashMap<Arc<SharedFilter>, (Instant, Option<Instant>)>,
}

/// A message that waits for a shared-group member with queue space. Its publisher is not
/// acknowledged meanwhile.
pub(crate) struct Waiting {
    pub(crate) message: Arc<Message>,
    pub(crate) ticket: u32,
    until: Instant,
}

impl Backlog {
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether no group has a queue or counts as full.
    pub(crate) fn is_idle(&self) -> bool {
        self.groups.is_empty() && self.stuck.is_empty()
    }

    /// Whether the shared group already has a queue of waiting messages, which a new message must
    /// join.
    pub(crate) fn has_queue(&self, filter: &SharedFilter) -> bool {
        self.groups.contains_key(filter)
    }

    /// The shared groups that have a queue of waiting messages.
    pub(crate) fn filters(&self) -> Vec<Arc<SharedFilter>> {
        self.groups.keys().cloned().collect()
    }

    /// Queues a message for a shared group whose members' queues are all full. Returns false,
    /// without queueing, if the message has no ticket, too many are waiting, or the group has been
    /// full for too long.
    pub(crate) fn push(
        &mut self,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
        now: Instant,
    ) -> bool {
        let (since, _) = *self.stuck.entry(filter.clone()).or_insert((now, None));
        let may_wait = self.len < WAITING_MAX && now.saturating_duration_since(since) < WAIT_MAX;
        let Some(ticket) = ticket.filter(|_| may_wait) else { return false };
        let waiting = Waiting { message: message.clone(), ticket, until: now + WAIT_MAX };
        self.groups.entry(filter.clone()).or_default().push_back(waiting);
        self.len += 1;
        true
    }

    /// Takes a group's oldest message, or removes its queue if that is empty.
    pub(crate) fn pop(&mut self, filter: &SharedFilter) -> Option<Waiting> {
        let waiting = self.groups.get_mut(filter)?.pop_front();
        if waiting.is_some() {
            self.len -= 1;
        } else {
            self.groups.remove(filter);
        }
        waiting
    }

    /// Puts a message that no member accepted back at the front of its group's queue. Returns the
    /// message instead if it has waited too long.
    pub(crate) fn put_back(
        &mut self,
        filter: &SharedFilter,
        waiting: Waiting,
        now: Instant,
    ) -> Option<Waiting> {
        if waiting.until <= now {
            return Some(waiting);
        }
        if let Some(queue) = self.groups.get_mut(filter) {
            queue.push_front(waiting);
            self.len += 1;
        }
        None
    }

    /// Removes all waiting messages, and returns their tickets.
    pub(crate) fn take_tickets(&mut self) -> Vec<u32> {
        self.len = 0;
        self.groups.drain().flat_map(|(_, queue)| queue).map(|it| it.ticket).collect()
    }

    /// Records that a member has accepted a message, so the shared group no longer counts as full.
    pub(crate) fn mark_progress(&mut self, filter: &SharedFilter) {
        if !self.stuck.is_empty() {
            self.stuck.remove(filter);
        }
    }

    pub(crate) fn note_drop(&mut self, filter: &Arc<SharedFilter>, now: Instant) {
        self.stuck.entry(filter.clone()).or_insert((now, None)).1 = Some(now);
    }

    /// Adds the groups that have recently dropped messages to `queues`.
    pub(crate) fn report_full(&mut self, now: Instant, queues: &mut FullQueues) {
        let is_past = |at: Instant| now.saturating_duration_since(at) >= STUCK_RESET;
        self.stuck.retain(|_, (since, lost)| !is_past(lost.unwrap_or(*since)));
        let lose = self.stuck.iter().filter(|(_, (_, lost))| lost.is_some());
        for (filter, _) in lose {
            queues.add(whole_group(filter).as_ref().unwrap_or(filter).to_string().into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::groups::sample;

    #[test]
    fn messages_for_a_long_full_group_may_wait_again_only_after_a_member_accepts_one() {
        let ((message, filter), mut backlog, now) = (sample(), Backlog::default(), Instant::now());
        assert!(backlog.push(&message, &filter, Some(1), now));
        assert!(!backlog.push(&message, &filter, Some(2), now + WAIT_MAX));
        backlog.mark_progress(&filter);
        assert!(backlog.push(&message, &filter, Some(3), now + WAIT_MAX));
    }

    #[test]
    fn message_that_no_group_member_accepts_stays_first_in_line_until_it_times_out() {
        let ((message, filter), mut backlog, now) = (sample(), Backlog::default(), Instant::now());
        (1..=2).for_each(|ticket| assert!(backlog.push(&message, &filter, Some(ticket), now)));
        let first = backlog.pop(&filter).unwrap();
        assert!(backlog.put_back(&filter, first, now).is_none());
        let first = backlog.pop(&filter).unwrap();
        assert_eq!(backlog.put_back(&filter, first, now + WAIT_MAX).unwrap().ticket, 1);
    }
}
