//! The memory that the broker's sessions and sockets use.

use super::BrokerHandle;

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
