//! Applies a new configuration to a running broker, in two steps: the first can fail and changes
//! nothing, and the second cannot fail (decision 47).

use std::time::Duration;

use super::listeners::{Prepared, Replaced};
use super::{BrokerHandle, StartError};
use crate::config::{BrokerConfig, ConnectionLimits};
use crate::worker::{Close, ask};

/// How long a reload waits for the sockets of removed listeners to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_POLL: Duration = Duration::from_millis(2);

/// A configuration whose files are loaded and whose new sockets are bound. Dropping it leaves the
/// broker as it is.
pub struct PreparedReload {
    broker: BrokerHandle,
    config: BrokerConfig,
    listeners: Vec<Prepared>,
}

impl BrokerHandle {
    /// Prepares to apply the listeners and the limits on connections, packets and queues. Blocks.
    /// The caller must apply or drop the result before it prepares another reload.
    ///
    /// # Errors
    /// A listener's address or TLS files cannot be used.
    pub fn prepare_reload(&self, config: BrokerConfig) -> Result<PreparedReload, StartError> {
        let limits = self.host.shared.limits();
        let listeners = self.host.listeners.prepare(&config.listeners, &limits)?;
        Ok(PreparedReload { broker: self.clone(), config, listeners })
    }
}

impl PreparedReload {
    /// Applies the configuration, and waits until all workers use it.
    pub async fn apply(self) {
        let Self { broker, config, listeners } = self;
        let (host, gate) = (&broker.host, &broker.host.listeners.gate);
        host.shared.reload_limits(&config.limits);
        let memory_is_high = gate.limits().memory_is_high;
        gate.set_limits(ConnectionLimits { memory_is_high, ..config.connections });
        let Replaced { affects_clients, closing } =
            host.listeners.replace(listeners, &host.threads.system, &host.shared);
        for mailbox in &broker.shared().workers {
            ask(mailbox, move |worker| {
                worker.homes.reload_limits(&mut worker.cx);
                if affects_clients {
                    worker.relayed.close_outdated();
                    worker.close_all(&worker.homes.dismissed(), Close::listener_changed());
                    worker.homes.reload_rates(&worker.cx);
                }
            })
            .await;
        }
        let closed = async {
            while closing.iter().any(|socket| socket.strong_count() > 0) {
                tokio::time::sleep(CLOSE_POLL).await;
            }
        };
        if tokio::time::timeout(CLOSE_TIMEOUT, closed).await.is_err() {
            tracing::warn!("the socket of a removed listener is still open");
        }
    }
}
