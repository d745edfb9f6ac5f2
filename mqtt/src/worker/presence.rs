//! Registers live connections again after the session directory has marked them as ended, and
//! repairs the subscriptions that it lists.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::{Session, SessionExpiry, Will};
use spanmq_state::Epoch;
use spanmq_state::command::{Subscription, SubscriptionChange};

use super::Worker;
use super::close_reason::Close;
use super::mail::{Mail, SlotKey};
use super::partition::Partition;
use super::slot::Slot;
use crate::ports::KnownSession;
use crate::ports::{Client, stored_form};

/// The details of a connection that the session directory records.
pub(crate) struct Presence {
    pub(crate) client: Arc<Client>,
    pub(crate) expiry: SessionExpiry,
    pub(crate) will: Option<Will>,
}

/// Delay before subscriptions whose proposal has failed are proposed again.
const STORE_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The changes that turn the directory's `stored` subscriptions into those of the session.
fn differences(session: &Session, stored: &[Subscription]) -> Vec<SubscriptionChange> {
    let mut stored: HashMap<_, _> = stored.iter().map(|it| (&it.filter, it)).collect();
    let wanted = session.subscriptions().map(|(filter, it)| stored_form(filter, *it));
    let wanted = Vec::from_iter(wanted);
    let missing = wanted.iter().filter(|it| stored.remove(&it.filter) != Some(it));
    let missing = Vec::from_iter(missing.cloned().map(SubscriptionChange::Put));
    stored.into_keys().cloned().map(SubscriptionChange::Remove).chain(missing).collect()
}

impl Worker {
    /// Proposes the subscription changes that the directory has missed. The retries of a failed
    /// proposal end with the session's slot, so this must follow a reconnect or a recovery.
    pub(super) fn repair_subscriptions(&mut self, key: SlotKey, stored: &[Subscription]) {
        if let Some(slot) = self.homes.slot(key).filter(|it| it.session.is_persistent()) {
            self.store_subscriptions(key, differences(&slot.session, stored));
        }
    }

    /// Like [`Self::repair_subscriptions`], with what the directory lists now.
    pub(crate) fn compare_subscriptions(&mut self, key: SlotKey) {
        if let Some(known) = self.homes.get(key.home).and_then(|it| it.in_directory(key)) {
            self.repair_subscriptions(key, &known.subscriptions);
        }
    }

    /// Makes the directory list exactly the subscriptions of a persistent session.
    fn store_all_subscriptions(&mut self, key: SlotKey) {
        let Some(slot) = self.homes.slot(key).filter(|it| it.session.is_persistent()) else {
            return;
        };
        let wanted = slot.session.subscriptions().map(|(filter, it)| stored_form(filter, *it));
        let wanted = Vec::from_iter(wanted);
        let filters: HashSet<_> = wanted.iter().map(|it| it.filter.clone()).collect();
        let known = self.homes.get(key.home).and_then(|it| it.in_directory(key));
        let stored = known.into_iter().flat_map(|it| it.subscriptions).map(|it| it.filter);
        let removed = stored.filter(|it| !filters.contains(it)).map(SubscriptionChange::Remove);
        let changes = removed.chain(wanted.into_iter().map(SubscriptionChange::Put));
        self.store_subscriptions(key, changes.collect());
    }

    /// Proposes a session's subscriptions again after a pause. Links announce only those that are in
    /// the directory.
    pub(super) fn store_subscriptions_later(&mut self, key: SlotKey) {
        let is_scheduled = !self.outbox.unstored.is_empty();
        self.outbox.unstored.insert(key);
        if is_scheduled {
            return;
        }
        let mailbox = self.mailbox().clone();
        tokio::task::spawn_local(async move {
            tokio::time::sleep(STORE_AGAIN_AFTER).await;
            mailbox.send(Mail::Task(Box::new(|worker| {
                worker.begin();
                for key in std::mem::take(&mut worker.outbox.unstored) {
                    worker.store_all_subscriptions(key);
                }
            })));
        });
    }

    /// Moves a live connection's session from `epoch` to the epoch `new`, whose claim found the
    /// subscriptions `stored` in the directory.
    pub(crate) fn renew(
        &mut self,
        key: SlotKey,
        epoch: Epoch,
        new: Epoch,
        stored: &[Subscription],
    ) {
        let Some(slot) = self.homes.slot_mut(key).filter(|it| it.is_connected_as(epoch)) else {
            return;
        };
        slot.session.renew(new, &mut self.scratch.ops);
        self.journal(key);
        self.repair_subscriptions(key, stored);
        if epoch != crate::ports::UNCLAIMED {
            // Announce the client as connected again, because the cluster has wrongly reported it
            // as `disconnected`.
            self.announce_connected(key, false);
        }
    }

    /// Closes a connection that was superseded by the client's connection to another node.
    pub(crate) fn end_presence(&mut self, key: SlotKey, epoch: Epoch) {
        if let Some(slot) = self.homes.slot_mut(key).filter(|it| it.is_connected_as(epoch)) {
            // Discard the will, because the cluster considered this connection lost and has already
            // handled the will.
            slot.will = None;
            self.close(key, Close::taken_over(false));
        }
    }
}

impl Partition {
    /// What the directory lists for a persistent session of this home.
    fn in_directory(&self, key: SlotKey) -> Option<KnownSession> {
        self.home.ports.directory.session_here(&self.slots.get(key)?.client.client_id)
    }

    /// Which of a session's expiry and will timers are still running on this worker.
    pub(crate) fn countdown(&self, client_id: &str, epoch: Epoch) -> Option<Countdown> {
        let slot = self
            .slots
            .get(self.key_of(client_id)?)
            .filter(|slot| slot.session.meta().epoch == epoch)?;
        let now = Instant::now();
        let runs = |due: Option<Instant>| due.is_some_and(|at| at > now);
        Some(Countdown {
            session: slot.conn.is_some() || runs(slot.ends_at),
            will: runs(slot.will_due),
        })
    }
}

impl Slot {
    pub(crate) fn is_connected_as(&self, epoch: Epoch) -> bool {
        self.conn.is_some() && self.session.meta().epoch == epoch
    }

    /// The details of the client's connection, if it is connected under `epoch`.
    pub(crate) fn presence(&self, epoch: Epoch) -> Option<Presence> {
        self.is_connected_as(epoch).then(|| Presence {
            client: self.client.clone(),
            expiry: self.session.meta().expiry,
            will: self.will.as_deref().cloned(),
        })
    }
}

/// Whether a client's session expiry and will delay are still pending on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Countdown {
    pub session: bool,
    pub will: bool,
}
