//! Reroutes the undelivered shared-subscription messages of an ended session to other group
//! members, with flow control.

use std::collections::VecDeque;
use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{DropReason, Message};
use spanmq_topic::SharedFilter;

use super::mail::{Mail, SlotKey};
use super::ticket::Owner;
use super::{Worker, lane_of};
use crate::ports::{Outcome, members_of};

/// Maximum number of messages in flight to other members, like a publisher's send window.
const WINDOW: usize = 128;
/// Maximum total size of the queued messages per worker. Further ones are dropped and counted.
const WEIGHT_MAX: usize = 256 << 20;

#[derive(Default)]
pub(super) struct Leftovers {
    waiting: VecDeque<(Arc<SharedFilter>, Arc<Message>)>,
    weight: usize,
    /// Number of routed messages without an outcome yet, plus pending loads from the store.
    in_flight: usize,
}

impl Leftovers {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight == 0
    }
}

impl Worker {
    /// Collects the shared-group messages of an ended session. Call it before the session is
    /// removed.
    pub(super) fn keep_leftovers(&mut self, key: SlotKey) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        let (mut in_memory, spilled) = (Vec::new(), slot.session.spilled_shared());
        slot.session.reclaim_shared(|_, _, _| true, &mut in_memory);
        in_memory.into_iter().for_each(|it| self.add_leftover(it.filter, Some(it.message)));
        let Some(store) = self.shared.store.clone().filter(|_| !spilled.is_empty()) else { return };
        // The store works in order, so the load follows this tick's spills and precedes the
        // deletion.
        self.send_store_now();
        self.leftovers.in_flight += 1;
        let (mailbox, (filters, ids)): (_, (Vec<_>, Vec<_>)) =
            (self.mailbox().clone(), spilled.into_iter().unzip());
        store.load(ids, move |messages| {
            mailbox.send(Mail::Task(Box::new(move |worker| {
                worker.leftovers.in_flight -= 1;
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

    /// Routes queued messages until the window is full. The ended session must already be removed
    /// from the node's routes.
    pub(super) fn route_leftovers(&mut self) {
        for _ in self.leftovers.in_flight..WINDOW {
            let Some((filter, message)) = self.leftovers.waiting.pop_front() else { return };
            self.leftovers.weight -= message.weight();
            self.leftovers.in_flight += 1;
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
        self.leftovers.in_flight -= 1;
        // A drop at a full group (`QUOTA_EXCEEDED`) has been counted already.
        if !matches!(outcome, Outcome::Held | Outcome::Refused(ReasonCode::QUOTA_EXCEEDED)) {
            self.shared.metrics.count_drop(DropReason::Offline);
        }
        if self.leftovers.waiting.is_empty() {
            self.leftovers.waiting = VecDeque::new();
        } else {
            self.flusher.arm();
        }
    }
}
