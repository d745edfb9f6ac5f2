//! The memory that the broker's sessions and sockets use.

use super::BrokerHandle;
use crate::metrics::{Gauge, Metrics};

/// The least memory that the end of a session frees, and that of a subscription.
const FREED_BYTES: (u64, u64) = (3 << 10, 256);

impl Metrics {
    /// A low estimate of the memory of all sessions without their queues, which needs no scan.
    #[must_use]
    pub fn session_bytes(&self) -> u64 {
        let count = |gauge: &Gauge| u64::try_from(gauge.get()).unwrap_or(0);
        count(&self.sessions) * FREED_BYTES.0 + count(&self.subscriptions) * FREED_BYTES.1
    }
}

impl BrokerHandle {
    /// Estimates the memory of this node's sessions and their queues. Scans all sessions, a page at
    /// a time.
    pub async fn session_memory(&self) -> u64 {
        let mut bytes = 0;
        for home in self.served() {
            for mailbox in &home.shared.workers {
                for page in 0.. {
                    let more = home.ask_partition(mailbox, move |it| it.memory_bytes(page)).await;
                    let Some(more) = more.flatten() else { break };
                    bytes += more;
                }
            }
        }
        bytes
    }

    /// The unsent bytes of all client connections, and the part of them that is in the kernel.
    #[must_use]
    pub fn socket_bytes(&self) -> (u64, u64) {
        let memory = &self.shared().config.connections.memory_is_high;
        (memory.socket_bytes(), memory.kernel_socket_bytes())
    }
}
