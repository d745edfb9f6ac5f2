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
        if let Some(slot) = self.slots.get(key).filter(|it| it.session.is_persistent()) {
            self.store_subscriptions(key, differences(&slot.session, stored));
        }
    }

    /// Repairs the subscriptions of the recovered sessions on one page of slots. `None` past the
    /// last page.
    pub(crate) fn repair_recovered_subscriptions(&mut self, page: usize) -> Option<()> {
        self.begin();
        for (client_id, _) in self.epochs(page, |slot| slot.recovered)? {
            if let Some(known) = self.shared.ports.propose.session_here(&client_id)
                && let Some(place) = self.shared.clients.place(&client_id)
                && place.worker == self.id
            {
                self.repair_subscriptions(place.key, &known.subscriptions);
            }
        }
        Some(())
    }

    /// Makes the directory list exactly the subscriptions of a persistent session.
    fn store_all_subscriptions(&mut self, key: SlotKey) {
        let Some(slot) = self.slots.get(key).filter(|it| it.session.is_persistent()) else {
            return;
        };
        let wanted = slot.session.subscriptions().map(|(filter, it)| stored_form(filter, *it));
        let wanted = Vec::from_iter(wanted);
        let filters: HashSet<_> = wanted.iter().map(|it| it.filter.clone()).collect();
        let known = self.shared.ports.propose.session_here(&slot.client.client_id);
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

    fn connected_as(&self, client_id: &str, epoch: Epoch) -> Option<SlotKey> {
        let place = self.shared.clients.place(client_id).filter(|place| place.worker == self.id)?;
        let slot = self.slots.get(place.key)?;
        let here = slot.conn.is_some() && slot.session.meta().epoch == epoch;
        here.then_some(place.key)
    }

    pub(crate) fn has_connection(&self, key: SlotKey) -> bool {
        self.slots.get(key).is_some_and(|slot| slot.conn.is_some())
    }

    /// The clients connected to this worker, with the epochs of their sessions.
    pub(crate) fn connected(&self) -> Vec<(Arc<str>, Epoch)> {
        let open = self.slots.iter().filter(|(_, slot)| slot.conn.is_some());
        open.map(|(_, slot)| (slot.client.client_id.clone(), slot.session.meta().epoch)).collect()
    }

    /// The details of a client's connection, if it is connected under `epoch`.
    pub(crate) fn presence(&self, client_id: &str, epoch: Epoch) -> Option<Presence> {
        let slot = self.slots.get(self.connected_as(client_id, epoch)?)?;
        let (client, will) = (slot.client.clone(), slot.will.as_deref().cloned());
        Some(Presence { client, expiry: slot.session.meta().expiry, will })
    }

    /// Moves a live connection's session from `epoch` to the epoch `new`, whose claim found the
    /// subscriptions `stored` in the directory.
    pub(crate) fn renew(
        &mut self,
        client_id: &str,
        epoch: Epoch,
        new: Epoch,
        stored: &[Subscription],
    ) {
        self.begin();
        let Some(key) = self.connected_as(client_id, epoch) else { return };
        let Some(slot) = self.slots.get_mut(key) else { return };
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
    pub(crate) fn end_presence(&mut self, client_id: &str, epoch: Epoch) {
        self.begin();
        if let Some(key) = self.connected_as(client_id, epoch) {
            // Discard the will, because the cluster considered this connection lost and has already
            // handled the will.
            if let Some(slot) = self.slots.get_mut(key) {
                slot.will = None;
            }
            self.close(key, Close::taken_over(false));
        }
    }

    /// Which of a session's expiry and will timers are still running on this worker.
    pub(crate) fn countdown(&self, client_id: &str, epoch: Epoch) -> Option<Countdown> {
        let place = self.shared.clients.place(client_id).filter(|place| place.worker == self.id)?;
        let slot = self.slots.get(place.key).filter(|slot| slot.session.meta().epoch == epoch)?;
        let now = Instant::now();
        let runs = |due: Option<Instant>| due.is_some_and(|at| at > now);
        Some(Countdown {
            session: slot.conn.is_some() || runs(slot.ends_at),
            will: runs(slot.will_due),
        })
    }
}

/// Whether a client's session expiry and will delay are still pending on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Countdown {
    pub session: bool,
    pub will: bool,
}
