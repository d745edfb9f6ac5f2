//! The worker's list of connections that it relays to other nodes.

use tokio::sync::oneshot;

use super::{Close, Worker};

/// The relayed connections, oldest first. Sending on a channel closes its connection.
#[derive(Default)]
pub(crate) struct Relayed(Vec<oneshot::Sender<Close>>);

impl Relayed {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Registers a connection that is relayed to another node. The receiver fires when it must
    /// close.
    pub(crate) fn add(&mut self) -> oneshot::Receiver<Close> {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|leave| !leave.is_closed());
        }
        let (leave, left) = oneshot::channel();
        self.0.push(leave);
        left
    }

    /// Closes up to `count` relayed connections, newest first.
    pub(crate) fn close(&mut self, count: usize, close: Close) {
        self.0.retain(|leave| !leave.is_closed());
        let keep = self.0.len().saturating_sub(count);
        for leave in self.0.drain(keep..) {
            // Ignore a send error: the relayed connection may have just ended.
            let _ = leave.send(close);
        }
    }
}

impl Worker {
    /// Whether the session is on this worker and is not being moved.
    pub(crate) fn keeps(&self, client_id: &str) -> bool {
        let place = self.shared.clients.place(client_id).filter(|place| place.worker == self.id);
        let slot = place.and_then(|place| self.slots.get(place.key));
        slot.is_some_and(|slot| slot.residence.is_resident())
    }
}
