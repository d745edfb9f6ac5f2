//! What the session directory needs to know about live connections and running timers.

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_session::{SessionExpiry, Will};
use spanmq_state::Epoch;

use super::Partition;
use crate::ports::Client;
use crate::worker::slot::Slot;

/// The details of a connection that the session directory records.
pub(crate) struct Presence {
    pub(crate) client: Arc<Client>,
    pub(crate) expiry: SessionExpiry,
    pub(crate) will: Option<Will>,
    pub(crate) connected_at_ms: u64,
}

impl Partition {
    /// Which of a session's expiry and will timers are still running on this worker.
    pub(crate) fn countdown(&self, client_id: &str, epoch: Epoch) -> Option<Countdown> {
        let slot = self.key_of(client_id).and_then(|key| self.slots.get(key));
        let slot = slot.filter(|slot| slot.session.meta().epoch == epoch);
        let is_publishing = self.cx.shared.wills.contains(client_id.into(), epoch);
        let now = Instant::now();
        let runs = |due: Option<Instant>| due.is_some_and(|at| at > now);
        let is_endless = |it: &Slot| it.session.meta().expiry == SessionExpiry::Never;
        (slot.is_some() || is_publishing).then(|| Countdown {
            session: slot.is_some_and(|it| it.conn.is_some() || is_endless(it) || runs(it.ends_at)),
            will: is_publishing || slot.is_some_and(|it| runs(it.will_due)),
        })
    }
}

impl Slot {
    pub(crate) fn is_connected_as(&self, epoch: Epoch) -> bool {
        self.conn.is_some() && self.session.meta().epoch == epoch
    }

    /// The details of the client's connection, if it is connected under `epoch`.
    pub(crate) fn presence(&self, epoch: Epoch) -> Option<Presence> {
        self.conn.as_ref().filter(|_| self.is_connected_as(epoch)).map(|conn| Presence {
            connected_at_ms: conn.connected_at_ms,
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
