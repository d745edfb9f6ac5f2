//! The sessions that one home has on one worker, with their subscriptions and journal writes.
//!
//! A partition has its own subscription table, so a standby is served and a former home is removed
//! without changing the table of any other (decision 63).

mod all;
mod attach;
mod checks;
mod fan_out;
mod last_resort;
mod members;
mod overflow;
mod presence;
mod queries;
mod queue_memory;
mod readers;
mod recovered;
mod reload;
mod surplus;
mod takeover;

use std::sync::Arc;

use spanmq_trace::Cause;

use super::clients::Place;
use super::context::{HomeCx, SlotCx, WorkerCx};
use super::handlers::{backlog, leftovers, trace};
use super::home::Home;
use super::mail::SlotKey;
use super::slot::{Slot, Slots};
use crate::lifetimes::limits_for;

pub(crate) use all::Partitions;
pub(crate) use attach::{Attach, Moved};
pub(super) use overflow::FullReport;
pub use presence::Countdown;
pub(crate) use presence::Presence;
pub(crate) use queries::SubscriptionSearch;
pub(super) use takeover::Transfer;

pub(crate) struct Partition {
    pub(crate) slots: Slots,
    pub(crate) cx: HomeCx,
    /// Whether the partition is in the list of those that the end of the tick looks at.
    is_listed: bool,
}

impl Partition {
    fn new(home: Arc<Home>, worker: &WorkerCx) -> Self {
        Self { slots: Slots::new(home.key), cx: HomeCx::new(home, worker), is_listed: false }
    }

    /// Borrows a session for its handlers.
    #[inline]
    pub(super) fn at<'a>(
        &'a mut self,
        worker: &'a mut WorkerCx,
        key: SlotKey,
    ) -> Option<SlotCx<'a>> {
        Some(SlotCx { key, slot: self.slots.get_mut(key)?, home: &mut self.cx, worker })
    }

    /// Like [`Self::at`], for a slot from the subscription table.
    #[inline]
    fn at_index<'a>(&'a mut self, worker: &'a mut WorkerCx, index: u32) -> Option<SlotCx<'a>> {
        let (key, slot) = self.slots.at_index(index)?;
        Some(SlotCx { key, slot, home: &mut self.cx, worker })
    }

    /// The slot of a client's session, if it is on this worker.
    pub(crate) fn key_of(&self, client_id: &str) -> Option<SlotKey> {
        self.cx
            .shared
            .clients
            .place(client_id)
            .filter(|it| it.worker == self.cx.worker)
            .map(|it| it.key)
    }

    /// Inserts a session with its subscriptions, and makes it the one of its client ID.
    fn insert(&mut self, slot: Slot) -> SlotKey {
        let client_id = slot.client.client_id.clone();
        let key = self.insert_unlisted(slot);
        self.cx.shared.clients.put(client_id, Place { worker: self.cx.worker, key });
        key
    }

    /// Inserts a session with its subscriptions, but leaves its client ID to another slot.
    fn insert_unlisted(&mut self, slot: Slot) -> SlotKey {
        let key = self.slots.insert(slot);
        let slot = self.slots.get(key).expect("it was just inserted");
        for (filter, options) in slot.routed() {
            self.cx.add_route((slot.subscriber(key), slot.conn.is_some()), filter, *options);
        }
        let metrics = &self.cx.shared.shared.metrics;
        metrics.subscriptions.add(i64::try_from(slot.session.subscription_count()).unwrap_or(0));
        metrics.sessions.add(1);
        key
    }

    /// Removes a session from this partition and from the store. Other members get its shared-group
    /// messages.
    pub(super) fn forget(
        &mut self,
        worker: &mut WorkerCx,
        key: SlotKey,
        cause: Option<Cause>,
    ) -> Option<Box<Slot>> {
        let cx = &mut self.at(worker, key)?;
        backlog::report_end(cx, cause);
        if spanmq_trace::is_on() {
            trace::session_ended(cx, cause);
        }
        leftovers::keep(cx);
        let slot = self.remove(key)?;
        self.cx.store.forget(&slot);
        Some(slot)
    }

    /// Removes a session with its subscriptions.
    fn remove(&mut self, key: SlotKey) -> Option<Box<Slot>> {
        let slot = self.take_slot(key)?;
        for (filter, _) in slot.session.subscriptions() {
            self.cx.remove_route(slot.subscriber(key), filter);
        }
        Some(slot)
    }

    /// Like [`Self::remove`], but leaves the subscription table as it is.
    fn take_slot(&mut self, key: SlotKey) -> Option<Box<Slot>> {
        let (slot, metrics) = (self.slots.remove(key)?, &self.cx.shared.shared.metrics);
        metrics.subscriptions.add(-i64::try_from(slot.session.subscription_count()).unwrap_or(0));
        metrics.sessions.add(-1);
        self.cx
            .shared
            .clients
            .remove(&slot.client.client_id, Place { worker: self.cx.worker, key });
        Some(slot)
    }

    /// Gives all sessions the current limits.
    fn reload_limits(&mut self) {
        let limits = self.cx.shared.limits();
        if limits != *self.cx.limits {
            self.cx.limits = Arc::new(limits);
            for slot in self.slots.iter_mut() {
                slot.session.set_limits(limits_for(&slot.client.client_id, &self.cx.limits));
            }
        }
    }

    /// Removes the tickets that wait for anything in this partition, because it ends.
    pub(super) fn take_tickets(&mut self) -> Vec<u32> {
        let mut tickets = self.cx.store.take_tickets();
        tickets.extend(self.cx.gated.take().iter().flat_map(|it| it.awaited()));
        tickets.extend(self.cx.groups.backlog.take_tickets());
        tickets.extend(self.cx.groups.overflow.drain(..).filter_map(|(.., ticket)| ticket));
        tickets.extend(self.slots.iter_mut().flat_map(|slot| slot.residence.take_tickets()));
        tickets
    }
}
