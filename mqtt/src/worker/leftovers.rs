//! What a session has not delivered for its shared groups when it ends goes to other members, at their pace.

use std::collections::VecDeque;
use std::sync::Arc;

use spanmq_session::reason::QUOTA_EXCEEDED;
use spanmq_session::{DropReason, Message};
use spanmq_topic::SharedFilter;

use super::mail::{Mail, SlotKey};
use super::ticket::Owner;
use super::{Worker, lane_of};
use crate::ports::{Outcome, members_of};

/// Messages under way to other members, like the window of a publisher.
const WINDOW: usize = 128;
/// Weight of all messages that wait in one worker. Further ones are dropped and counted.
const WEIGHT_MAX: usize = 256 << 20;

#[derive(Default)]
pub(super) struct Leftovers {
    waiting: VecDeque<(Arc<SharedFilter>, Arc<Message>)>,
    weight: usize,
    /// Messages that have no outcome yet, and loads from the store.
    under_way: usize,
}

impl Leftovers {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.under_way == 0
    }
}

impl Worker {
    /// To be called before a session that has ended is forgotten.
    pub(super) fn keep_leftovers(&mut self, key: SlotKey) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        let (mut in_memory, spilled) = (Vec::new(), slot.session.spilled_shared());
        slot.session.reclaim_shared(|_, _, _| true, &mut in_memory);
        in_memory.into_iter().for_each(|it| self.add_leftover(it.filter, Some(it.message)));
        let Some(store) = self.shared.store.clone().filter(|_| !spilled.is_empty()) else { return };
        // The store answers in order: after what was spilled in this tick, and before it forgets.
        self.send_store_now();
        self.leftovers.under_way += 1;
        let (mailbox, (filters, ids)): (_, (Vec<_>, Vec<_>)) =
            (self.mailbox().clone(), spilled.into_iter().unzip());
        store.load(ids, move |messages| {
            mailbox.send(Mail::Task(Box::new(move |worker| {
                worker.leftovers.under_way -= 1;
                for (filter, (_, message)) in filters.into_iter().zip(messages) {
                    worker.add_leftover(filter, message);
                }
            })));
        });
    }

    fn add_leftover(&mut self, filter: Arc<SharedFilter>, message: Option<Arc<Message>>) {
        match message {
            None => self.shared.metrics.count_drop(DropReason::Lost),
            Some(_) if self.leftovers.weight >= WEIGHT_MAX => {
                self.shared.metrics.count_drop(DropReason::QueueFull)
            }
            Some(message) => {
                self.leftovers.weight += message.weight();
                self.leftovers.waiting.push_back((filter, message));
                self.flusher.arm();
            }
        }
    }

    /// Routes one window of them. The node's view must no longer have the session that has ended.
    pub(super) fn route_leftovers(&mut self) {
        for _ in self.leftovers.under_way..WINDOW {
            let Some((filter, message)) = self.leftovers.waiting.pop_front() else { return };
            self.leftovers.weight -= message.weight();
            self.leftovers.under_way += 1;
            let ticket = self.tickets.open(Owner::Leftover);
            let mut targets = std::mem::take(&mut self.scratch.targets);
            self.routes.targets(&message.topic, &mut targets);
            let (members, lane) = (members_of(&targets, &filter), lane_of(&message.from));
            let matched = self.route_group(&message, &filter, members, lane, Some(ticket));
            self.scratch.targets = targets;
            self.release(ticket, matched.outcome());
        }
    }

    pub(super) fn on_leftover_routed(&mut self, outcome: Outcome) {
        self.leftovers.under_way -= 1;
        // A full group has counted it already.
        if !matches!(outcome, Outcome::Held | Outcome::Refused(QUOTA_EXCEEDED)) {
            self.shared.metrics.count_drop(DropReason::Offline);
        }
        if self.leftovers.waiting.is_empty() {
            self.leftovers.waiting = VecDeque::new();
        } else {
            self.flusher.arm();
        }
    }
}
