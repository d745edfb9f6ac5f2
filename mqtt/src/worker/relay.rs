//! The worker's list of connections that it relays to other nodes.

use tokio::sync::oneshot;

use super::{Close, Worker};

impl Worker {
    /// Registers a connection that is relayed to another node. The receiver fires when it must
    /// close.
    pub(crate) fn add_relayed(&mut self) -> oneshot::Receiver<Close> {
        if self.relayed.len() == self.relayed.capacity() {
            self.relayed.retain(|leave| !leave.is_closed());
        }
        let (leave, left) = oneshot::channel();
        self.relayed.push(leave);
        left
    }

    /// Closes up to `count` relayed connections, newest first.
    pub(crate) fn close_relayed(&mut self, count: usize, close: Close) {
        self.relayed.retain(|leave| !leave.is_closed());
        let keep = self.relayed.len().saturating_sub(count);
        for leave in self.relayed.drain(keep..) {
            // The connection may have just ended.
            let _ = leave.send(close);
        }
    }

    /// Whether the session is on this worker and is not being moved.
    pub(crate) fn keeps(&self, client_id: &str) -> bool {
        let place = self.shared.clients.place(client_id).filter(|place| place.worker == self.id);
        let slot = place.and_then(|place| self.slots.get(place.key));
        slot.is_some_and(|slot| slot.residence.is_resident())
    }
}
