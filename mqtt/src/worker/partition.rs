//! The sessions that one home has on one worker, with their subscriptions and journal writes.
//!
//! A partition has its own subscription table, so a standby is served and a former home is removed
//! without changing the table of any other (decision 63).

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use spanmq_session::{JournalOp, Limits, MatchedOptions, Message, SubscriptionOptions};
use spanmq_topic::Subscription;

use super::Flusher;
use super::clients::Place;
use super::groups::Groups;
use super::home::Home;
use super::mail::{HomeKey, SlotKey};
use super::peer_batch::PeerBatches;
use super::qos2_history::Qos2History;
use super::replay::Replayer;
use super::route_waits::RouteWaits;
use super::slot::{Slot, Slots};
use super::store_gate::StoreGate;
use super::subscribe::PendingSuback;
use super::tentative::Tentative;
use super::v3_refusal::V3Refusal;
use crate::ports::HomeId;
use crate::routing::node_routes::{RouteBatch, RouteOp};
use crate::routing::table::Table;
use crate::routing::view::ViewReader;

pub(crate) struct Partition {
    pub(crate) key: HomeKey,
    pub(super) id: HomeId,
    pub(super) worker: u16,
    pub(crate) home: Arc<Home>,
    /// False for a standby, whose sessions only the journal may change.
    pub(super) is_running: bool,
    /// Whether the partition is in the list of those that the end of the tick looks at.
    pub(super) is_listed: bool,
    /// A copy of the current limits, shared by all sessions of this partition.
    pub(super) limits: Arc<Limits>,
    pub(crate) slots: Slots,
    pub(super) table: Table,
    /// Which workers have subscribers in this home.
    pub(super) view: ViewReader,
    /// The route changes of this tick, and the number that their batch will have.
    route_ops: Vec<RouteOp>,
    route_batch: u64,
    pub(super) route_waits: RouteWaits<PendingSuback>,
    pub(super) tentative: Tentative<(SlotKey, Subscription)>,
    pub(crate) store: StoreGate,
    /// This tick's QoS 2 publishes for other homes, which may leave only after the journal has
    /// recorded their receipt from the publisher.
    pub(super) gated: PeerBatches,
    /// Sessions whose queue leaves memory once the store has answered the given batch. One entry per
    /// session.
    pub(super) unloading: VecDeque<(u64, SlotKey)>,
    pub(super) groups: Groups,
    /// Remembers which retained messages this partition has got live. That differs from home to home.
    pub(super) replayer: Replayer,
    pub(super) qos2_history: Qos2History,
    pub(super) v3_refused: Vec<V3Refusal>,
}

impl Partition {
    pub(super) fn new(home: Arc<Home>, worker: u16, flusher: Rc<Flusher>) -> Self {
        Self {
            key: home.key,
            id: home.ports.id,
            worker,
            is_running: false,
            is_listed: false,
            limits: Arc::new(home.limits()),
            slots: Slots::new(home.key),
            table: Table::new(home.shared.config.shared_strategy),
            view: home.routes.reader(),
            route_ops: Vec::new(),
            route_batch: 1,
            route_waits: RouteWaits::new(),
            tentative: Tentative::new(),
            store: StoreGate::new(worker, None, flusher),
            gated: PeerBatches::default(),
            unloading: VecDeque::new(),
            groups: Groups::new(home.balancers.clone()),
            replayer: Replayer::new(home.shared.ports.retained.clone()),
            qos2_history: Qos2History::default(),
            v3_refused: Vec::new(),
            home,
        }
    }

    /// Whether the next tick has work here, even if nothing else happens in this partition.
    pub(super) fn has_work(&self) -> bool {
        self.store.is_due()
            || !self.route_ops.is_empty()
            || !self.gated.is_empty()
            || !self.v3_refused.is_empty()
            || !self.groups.backlog.is_empty()
            || self.groups.leftovers.has_waiting()
            || self.unloading.front().is_some_and(|(batch, _)| self.store.has_answered(*batch))
    }

    /// The slot of a client's session, if it is on this worker.
    pub(crate) fn key_of(&self, client_id: &str) -> Option<SlotKey> {
        self.home.clients.place(client_id).filter(|it| it.worker == self.worker).map(|it| it.key)
    }

    /// Inserts a session with its subscriptions, and makes it the one of its client ID.
    pub(super) fn insert(&mut self, slot: Slot) -> SlotKey {
        let client_id = slot.client.client_id.clone();
        let key = self.insert_unlisted(slot);
        self.home.clients.put(client_id, Place { worker: self.worker, key });
        key
    }

    /// Inserts a session with its subscriptions, but leaves its client ID to another slot.
    pub(super) fn insert_unlisted(&mut self, slot: Slot) -> SlotKey {
        let (key, metrics) = (self.slots.insert(slot), &self.home.shared.metrics);
        let slot = self.slots.get(key).expect("it was just inserted");
        let (subscriber, is_online) = (slot.subscriber(key), slot.conn.is_some());
        for (filter, options) in slot.session.subscriptions() {
            let added = self.table.add(subscriber, filter, *options, is_online, self.route_batch);
            self.route_ops.extend(added.op);
        }
        metrics.subscriptions.add(i64::try_from(slot.session.subscription_count()).unwrap_or(0));
        metrics.sessions.add(1);
        key
    }

    /// Removes a session from this partition and from the store.
    pub(super) fn forget(&mut self, key: SlotKey) -> Option<Box<Slot>> {
        let slot = self.remove(key)?;
        self.store.forget(&slot);
        Some(slot)
    }

    /// Removes a session with its subscriptions.
    pub(super) fn remove(&mut self, key: SlotKey) -> Option<Box<Slot>> {
        let slot = self.take_slot(key)?;
        for (filter, _) in slot.session.subscriptions() {
            self.route_ops.extend(self.table.remove(slot.subscriber(key), filter));
        }
        Some(slot)
    }

    /// Like [`Self::remove`], but leaves the subscription table as it is.
    pub(super) fn take_slot(&mut self, key: SlotKey) -> Option<Box<Slot>> {
        let (slot, metrics) = (self.slots.remove(key)?, &self.home.shared.metrics);
        metrics.subscriptions.add(-i64::try_from(slot.session.subscription_count()).unwrap_or(0));
        metrics.sessions.add(-1);
        self.home.clients.remove(&slot.client.client_id, Place { worker: self.worker, key });
        Some(slot)
    }

    /// Adds a subscription that the session has accepted to the table. Returns the batch of route
    /// changes that its SUBACK must wait for.
    pub(super) fn add_route(
        &mut self,
        key: SlotKey,
        filter: &Subscription,
        options: SubscriptionOptions,
    ) -> u64 {
        let Some(slot) = self.slots.get(key) else { return 0 };
        let added = self.table.add(slot.subscriber(key), filter, options, true, self.route_batch);
        self.route_ops.extend(added.op);
        added.batch
    }

    /// Returns a batch of route changes that takes effect after all earlier proposals.
    pub(super) fn route_barrier(&mut self) -> u64 {
        self.route_ops.push(RouteOp::Barrier);
        self.route_batch
    }

    /// Removes a subscription from its session and from the table. Returns whether it existed.
    pub(super) fn unsubscribe(
        &mut self,
        key: SlotKey,
        filter: &Subscription,
        ops: &mut Vec<JournalOp>,
    ) -> bool {
        let Some(slot) = self.slots.get_mut(key) else { return false };
        if slot.session.unsubscribe(filter, ops).is_none() {
            return false;
        }
        self.home.shared.metrics.subscriptions.add(-1);
        self.route_ops.extend(self.table.remove(slot.subscriber(key), filter));
        true
    }

    /// Tells the session's shared groups that its client has disconnected.
    pub(super) fn set_offline(&mut self, key: SlotKey) {
        let Some(slot) = self.slots.get(key) else { return };
        for (filter, _) in slot.session.subscriptions() {
            if let Subscription::Shared(shared) = filter {
                self.route_ops.extend(self.table.set_online(key.index, shared, false));
            }
        }
    }

    /// Applies the route changes to the home's view, and passes them on to Raft.
    pub(crate) fn send_routes(&mut self) {
        if self.route_ops.is_empty() {
            return;
        }
        let ops = std::mem::take(&mut self.route_ops);
        let batch = RouteBatch { worker: self.worker, batch: self.route_batch, ops };
        self.route_batch += 1;
        self.home.routes.report(batch, &self.home.shared.retained_in_flight);
    }

    /// Collects the sessions that have a non-shared subscription matching the message.
    #[inline]
    pub(super) fn plain_matches(
        &mut self,
        message: &Message,
        into: &mut Vec<(u32, MatchedOptions)>,
    ) {
        let slots = &mut self.slots;
        let is_own =
            |slot| slots.at_mut(slot).is_some_and(|slot| *slot.session.client_id() == message.from);
        self.table.matches(message, is_own, into);
    }

    /// Writes a snapshot of a persistent session to the journal, with the bodies of `messages`.
    pub(super) fn journal_whole(&mut self, key: SlotKey, messages: &[Arc<Message>]) {
        self.store.journal_whole(&mut self.slots, key, messages);
    }

    /// Gives all sessions the current limits.
    pub(super) fn reload_limits(&mut self) {
        let limits = self.home.limits();
        if limits != *self.limits {
            self.limits = Arc::new(limits);
            self.slots.iter_mut().for_each(|slot| slot.session.set_limits(self.limits.clone()));
        }
    }

    /// Removes the tickets that wait for anything in this partition, because it ends.
    pub(super) fn take_tickets(&mut self) -> Vec<u32> {
        let mut tickets = self.store.take_tickets();
        tickets.extend(self.gated.take().iter().flat_map(|it| it.awaited()));
        tickets.extend(self.groups.backlog.take_tickets());
        tickets.extend(self.slots.iter_mut().flat_map(|slot| slot.residence.take_tickets()));
        tickets
    }
}
