//! The worker's list of connections that it relays to other nodes.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::Close;
use crate::net::listener::ListenerState;

/// The relayed connections, oldest first. Sending on a channel closes its connection.
#[derive(Default)]
pub(crate) struct Relayed(Vec<(oneshot::Sender<Close>, Arc<ListenerState>)>);

impl Relayed {
    /// Registers a connection that is relayed to another node. The receiver fires when it must
    /// close.
    pub(crate) fn add(&mut self, listener: Arc<ListenerState>) -> oneshot::Receiver<Close> {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|(leave, _)| !leave.is_closed());
        }
        let (leave, left) = oneshot::channel();
        self.0.push((leave, listener));
        left
    }

    /// Closes the connections that must reconnect after a reload.
    pub(crate) fn close_outdated(&mut self) {
        for (leave, _) in self.0.extract_if(.., |(_, listener)| listener.is_outdated_for_relays()) {
            // Ignore a send error: that connection has ended.
            let _ = leave.send(Close::listener_changed());
        }
    }

    /// Closes up to `count` relayed connections, newest first. Returns how many it closed.
    pub(crate) fn close(&mut self, count: usize, close: Close) -> usize {
        self.0.retain(|(leave, _)| !leave.is_closed());
        let keep = self.0.len().saturating_sub(count);
        // Count a send error too: that relayed connection has just ended.
        self.0.drain(keep..).map(|(leave, _)| leave.send(close)).fold(0, |closed, _| closed + 1)
    }
}
