//! Registers live connections again after the session directory has marked them as ended.

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_session::{SessionExpiry, Will};
use spanmq_state::Epoch;
use spanmq_state::command::Subscription;

use super::Worker;
use super::close_reason::Close;
use super::handlers::directory;
use super::mail::SlotKey;
use super::partition::Partition;
use super::slot::Slot;
use crate::ports::Client;

/// The details of a connection that the session directory records.
pub(crate) struct Presence {
    pub(crate) client: Arc<Client>,
    pub(crate) expiry: SessionExpiry,
    pub(crate) will: Option<Will>,
}

impl Worker {
    /// Moves a live connection's session from `epoch` to the epoch `new`, whose claim found the
    /// subscriptions `stored` in the directory.
    pub(crate) fn renew(
        &mut self,
        key: SlotKey,
        epoch: Epoch,
        new: Epoch,
        stored: &[Subscription],
    ) {
        let Some(mut cx) = self.at(key).filter(|it| it.slot.is_connected_as(epoch)) else { return };
        directory::renew(&mut cx, new, stored);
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
