//! The steps by which the links of a node stop.

use std::time::Duration;

use crate::reconciler::StopAll;
use crate::{Linking, cap, order};

/// How long shutdown waits for the links' volume usage to be stored.
const STORE_LIMIT: Duration = Duration::from_secs(2);

impl Linking {
    /// Closes the buffer files once clients have stopped publishing. May block on disk I/O.
    pub fn close_buffers(&self) {
        for state in self.registry.all() {
            if let Some(buffer) = state.buffer.read().clone() {
                buffer.lock().finish();
            }
        }
    }

    /// Closes all connections to remotes, and stores each link's volume usage.
    pub async fn stop(&self) {
        self.send_marked().await;
        order::values::finish(&self.common).await;
        let _ = self.reconciler.send(StopAll).await;
        order::values::hand_over(&self.common).await;
        let links = self.registry.all();
        let storing = links.iter().map(|state| cap::store_count(&self.common, state));
        // Ignore a timeout: like a crash, it loses at most 0.1 % of the cap in counted volume.
        let _ = tokio::time::timeout(STORE_LIMIT, futures_util::future::join_all(storing)).await;
    }
}
