//! A connection that the directory has to hear of again.

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_session::{SessionExpiry, Will};
use spanmq_state::Epoch;
use spanmq_state::command::SubscriptionChange;

use super::Worker;
use super::close_reason::Close;
use super::mail::SlotKey;
use crate::ports::{Client, stored_form};

/// What the directory knows of a connection.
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

    /// All clients that are connected here, with the epochs of their sessions.
    pub(crate) fn connected(&self) -> Vec<(Arc<str>, Epoch)> {
        let open = self.slots.iter().filter(|(_, slot)| slot.conn.is_some());
        open.map(|(_, slot)| (slot.client.client_id.clone(), slot.session.meta().epoch)).collect()
    }

    /// The connection of a client, if it lives under this epoch.
    pub(crate) fn presence(&self, client_id: &str, epoch: Epoch) -> Option<Presence> {
        let slot = self.slots.get(self.connected_as(client_id, epoch)?)?;
        let (client, will) = (slot.client.clone(), slot.will.as_deref().cloned());
        Some(Presence { client, expiry: slot.session.meta().expiry, will })
    }

    /// The connection goes on under a new epoch. `known`: the directory still has its subscriptions.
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
            // The cluster has reported it as disconnected.
            self.announce_connected(key, false);
        }
    }

    /// Another connection of the client has won.
    pub(crate) fn end_presence(&mut self, client_id: &str, epoch: Epoch) {
        self.begin();
        if let Some(key) = self.connected_as(client_id, epoch) {
            // The cluster took this connection for lost, and has said so.
            if let Some(slot) = self.slots.get_mut(key) {
                slot.will = None;
            }
            self.close(key, Close::taken_over(false));
        }
    }

    /// Whether the time of a session, and that of its will, runs here and is not over.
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

/// What this node still counts the time of, for a client that has gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Countdown {
    pub session: bool,
    pub will: bool,
}
