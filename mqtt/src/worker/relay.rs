//! The worker's list of connections that it relays to other nodes.

use tokio::sync::oneshot;

use super::Close;

/// The relayed connections, oldest first. Sending on a channel closes its connection.
#[derive(Default)]
pub(crate) struct Relayed(Vec<oneshot::Sender<Close>>);

impl Relayed {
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

    /// Closes up to `count` relayed connections, newest first. Returns how many it closed.
    pub(crate) fn close(&mut self, count: usize, close: Close) -> usize {
        self.0.retain(|leave| !leave.is_closed());
        let keep = self.0.len().saturating_sub(count);
        // Count a send error too: that relayed connection has just ended.
        self.0.drain(keep..).map(|leave| leave.send(close)).fold(0, |closed, _| closed + 1)
    }
}
