//! Gives the rest of the node access to the MQTT listeners.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::BrokerHandle;
use crate::config::ListenerConfig;
use crate::net::certificate::ServerCertificate;
use crate::net::revocation::Revocation;

impl BrokerHandle {
    /// Each listener's configuration and its number of open connections.
    pub fn listeners(&self) -> impl Iterator<Item = (&ListenerConfig, usize)> {
        self.host.listeners.iter().map(|it| (&it.config, it.connections.load(Ordering::Relaxed)))
    }

    /// The server certificates of the TLS listeners, so that the caller can reload them.
    pub fn certificates(&self) -> impl Iterator<Item = &Arc<ServerCertificate>> {
        self.host.listeners.iter().filter_map(|it| Some(it.tls.as_ref()?.certificate()))
    }

    /// The listeners that check for revoked certificates, by name.
    pub fn revocations(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Revocation>)> {
        self.host
            .listeners
            .iter()
            .filter_map(|it| Some((&it.config.name, it.tls.as_ref()?.revocation.as_ref()?)))
    }
}
