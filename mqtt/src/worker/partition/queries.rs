//! Queries about this worker's sessions, for the REST API and for operator actions.

use std::sync::Arc;

use spanmq_session::SubscriptionOptions;
use spanmq_topic::Subscription;

use super::{Partition, Partitions};
use crate::query::{
    Activity, ClientInfo, Congestion, Ranking, SubscriptionInfo, first, is_link_id,
};
use crate::worker::context::WorkerCx;
use crate::worker::handlers::suspension;
use crate::worker::mail::SlotKey;
use crate::worker::slot::Slot;

/// A connected client with this many queued messages counts as slow.
const SLOW_FROM_MESSAGES: usize = 100;
/// Typical memory for an idle connection: its task and its buffers.
const CONNECTION_BYTES: u64 = 5 << 10;

/// The search key for listing subscriptions.
#[derive(Debug, Clone)]
pub(crate) enum SubscriptionSearch {
    /// Subscriptions with exactly this filter.
    Filter(Subscription),
    /// Subscriptions that match this topic name.
    Topic(Arc<str>),
}

impl SubscriptionSearch {
    fn is(&self, subscription: &Subscription) -> bool {
        match self {
            Self::Filter(filter) => filter == subscription,
            Self::Topic(topic) => subscription.filter().matches(topic),
        }
    }
}

impl Slot {
    /// Estimates the memory of the session's connection, if it has one.
    pub(crate) fn connection_bytes(&self) -> u64 {
        if self.conn.is_some() { CONNECTION_BYTES } else { 0 }
    }
}

impl Partition {
    /// The client details of the sessions in `keys` that still exist.
    pub(crate) fn clients(&self, keys: &[SlotKey]) -> Vec<ClientInfo> {
        self.sessions(keys).map(info).collect()
    }

    /// The sessions whose client reads too slowly or whose inbox is full, in no particular order.
    pub(crate) fn congested(&self) -> Vec<ClientInfo> {
        let here =
            self.slots.iter().map(|(_, slot)| slot).filter(|slot| !slot.residence.is_expected());
        here.filter(|slot| congestion(slot).is_some()).map(info).collect()
    }

    /// The sessions on one page of slots whose score under `ranking` is above
    /// `floor`. `None` past the last page.
    pub(crate) fn ranked(
        &self,
        page: usize,
        ranking: Ranking,
        floor: Option<u64>,
    ) -> Option<Vec<ClientInfo>> {
        let here = self
            .slots
            .page(page)?
            .map(|(_, slot)| slot)
            .filter(|slot| !slot.residence.is_expected());
        Some(here.filter(|slot| Some(ranking.score(&activity(slot))) > floor).map(info).collect())
    }

    /// Estimates the memory of the sessions on one page of slots. `None` past the last page.
    pub(crate) fn memory_bytes(&self, page: usize) -> Option<u64> {
        let sizes = self.slots.page(page)?.map(|(_, slot)| {
            size_of::<Slot>() as u64 + slot.connection_bytes() + slot.session.memory_bytes()
        });
        Some(sizes.sum())
    }

    /// All subscriptions of these sessions, in no order.
    pub(crate) fn subscriptions_of(&self, keys: &[SlotKey]) -> Vec<SubscriptionInfo> {
        let all = self
            .sessions(keys)
            .flat_map(|slot| slot.session.subscriptions().map(move |s| (slot, s)));
        all.map(|(slot, (filter, options))| subscription(slot, filter, options)).collect()
    }

    /// The subscriptions that match `wanted`, for the first `limit` clients after `after` in ID
    /// order. The cost is linear in the number of matching sessions.
    pub(crate) fn subscriptions_to(
        &self,
        wanted: &SubscriptionSearch,
        after: &Option<(Arc<str>, Arc<str>)>,
        links: Option<bool>,
        limit: usize,
    ) -> Vec<SubscriptionInfo> {
        let slots = match wanted {
            SubscriptionSearch::Filter(filter) => self.cx.table.subscribers(filter),
            SubscriptionSearch::Topic(topic) => self.cx.table.interested(topic),
        };
        let keys: Vec<SlotKey> =
            slots.into_iter().filter_map(|index| self.slots.key_of(index)).collect();
        let after = after.as_ref().map_or("", |(id, _)| id);
        // Sort only by client here. The caller sorts the few subscriptions of each client.
        let mut slots: Vec<&Slot> =
            self.sessions(&keys).filter(|slot| &*slot.client.client_id >= after).collect();
        slots.retain(|slot| links.is_none_or(|links| links == is_link_id(&slot.client.client_id)));
        // Take `limit + 1` clients, because the first may be the client `after`, whose
        // subscriptions may all have been on the previous page.
        first(&mut slots, limit.saturating_add(1), |a, b| {
            a.client.client_id.cmp(&b.client.client_id)
        });
        let all =
            slots.into_iter().flat_map(|slot| slot.session.subscriptions().map(move |s| (slot, s)));
        let wanted = all.filter(|(_, (filter, _))| wanted.is(filter));
        wanted.map(|(slot, (filter, options))| subscription(slot, filter, options)).collect()
    }

    fn sessions(&self, keys: &[SlotKey]) -> impl Iterator<Item = &Slot> {
        let slots = keys.iter().filter_map(|key| self.slots.get(*key));
        slots.filter(|slot| !slot.residence.is_expected())
    }
}

impl Partitions {
    /// Whether `source` should wait for a subscriber on this worker.
    pub(crate) fn is_behind(&self, worker: &mut WorkerCx, source: &Arc<str>) -> bool {
        worker.lagging.is_behind(worker.now, |key| self.slot(key), source)
    }

    /// The connected clients.
    pub(crate) fn connected(&self) -> Vec<SlotKey> {
        self.keys(|it| it.conn.is_some())
    }

    /// The connected clients that no other node relays here.
    pub(crate) fn connected_directly(&self) -> Vec<SlotKey> {
        self.keys(|slot| slot.conn.as_ref().is_some_and(|conn| conn.via.is_none()))
    }

    /// After an ACL change, suspends and resumes subscriptions (A7).
    pub(crate) fn recheck_rights(&mut self, worker: &mut WorkerCx) {
        worker.begin();
        for key in self.keys(|_| true) {
            self.handle(worker, key, suspension::recheck_session);
        }
    }
}

fn congestion(slot: &Slot) -> Option<Congestion> {
    if slot.full.is_some() {
        return Some(Congestion::Full);
    }
    let is_stalled = slot.conn.as_ref()?.stalled_since.is_some();
    let queued = slot.session.inbox_messages() + slot.session.spilled_messages();
    (is_stalled || queued >= SLOW_FROM_MESSAGES).then_some(Congestion::Slow)
}

fn activity(slot: &Slot) -> Activity {
    Activity {
        dropped: slot.dropped,
        ..slot.conn.as_ref().map(|conn| conn.activity).unwrap_or_default()
    }
}

fn info(slot: &Slot) -> ClientInfo {
    let conn = slot.conn.as_ref();
    ClientInfo {
        client_id: slot.client.client_id.clone(),
        username: slot.client.username.clone(),
        peer: conn.and(slot.client.peer),
        via: conn.and_then(|conn| conn.via.clone()),
        listener: conn.map(|_| slot.client.listener.clone()),
        version: conn.map(|conn| conn.version()),
        connected: conn.is_some(),
        connected_at_ms: conn.map(|conn| conn.connected_at_ms),
        keep_alive_s: conn.map_or(0, |conn| conn.keep_alive_s),
        session_expiry_s: slot.session.meta().expiry.interval(),
        subscriptions: slot.session.subscription_count(),
        inbox_messages: slot.session.inbox_messages() + slot.session.parked_messages(),
        spilled_messages: slot.session.spilled_messages(),
        in_flight: slot.session.in_flight(),
        in_flight_max: slot.session.window_max(),
        window_limit: conn
            .filter(|conn| conn.stalled_since.is_none())
            .and_then(|_| slot.session.window_limit(slot.replays.is_some())),
        epoch: slot.session.meta().epoch,
        congestion: congestion(slot),
        clean_start: slot.conn.as_ref().map(|conn| conn.clean_start),
        denied: slot.denied.newest_first(),
        activity: activity(slot),
    }
}

fn subscription(
    slot: &Slot,
    filter: &Subscription,
    options: &SubscriptionOptions,
) -> SubscriptionInfo {
    SubscriptionInfo {
        client_id: slot.client.client_id.clone(),
        filter: filter.to_string(),
        qos: options.qos.as_u8(),
        no_local: options.no_local,
        retain_as_published: options.retain_as_published,
        id: options.id.filter(|_| !options.is_restored()),
        is_restored: options.is_restored(),
        is_suspended: slot.is_suspended(filter),
    }
}
