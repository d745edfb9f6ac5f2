//! Registers live connections again after the session directory has marked them as ended.

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_session::{SessionExpiry, Will};
use spanmq_state::Epoch;
use spanmq_state::command::SubscriptionChange;

use super::Worker;
use super::close_reason::Close;
use super::mail::SlotKey;
use crate::ports::{Client, stored_form};

/// The details of a connection that the session directory records.
pub(crate) struct Presence {
    pub(crate) client: Arc<Client>,
    pub(crate) expiry: SessionExpiry,
    pub(crate) will: Option<Will>,
}

impl Worker {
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

    /// Moves a live connection's session from `epoch` to the epoch `new`. A persistent session's
    /// subscriptions are stored in the directory again, unless `known` says that it still has them.
    pub(crate) fn renew(&mut self, client_id: &str, epoch: Epoch, new: Epoch, known: bool) {
        self.begin();
        let Some(key) = self.connected_as(client_id, epoch) else { return };
        let Some(slot) = self.slots.get_mut(key) else { return };
        slot.session.renew(new, &mut self.scratch.ops);
        let persistent = slot.session.is_persistent();
        let wants = slot.session.subscriptions();
        let wants = wants.map(|(filter, options)| stored_form(filter, *options));
        let wants = wants.map(SubscriptionChange::Put).collect();
        self.journal(key);
        if persistent && !known {
            self.store_subscriptions(key, wants);
        }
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
