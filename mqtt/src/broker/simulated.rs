//! The entry point for the clients of a simulation, which has no sockets.

use std::net::SocketAddr;
use std::sync::Arc;

use rand::seq::IndexedRandom as _;

use super::BrokerHandle;
use crate::config::{ListenerConfig, Transport};
use crate::net::listener::ListenerState;
use crate::net::transport::Opened;
use crate::ports::Pipe;
use crate::worker::mail::Mail;

impl BrokerHandle {
    /// Serves a client as if it had connected from `peer` to a TCP listener with default settings.
    pub fn accept_simulated(&self, pipe: Box<dyn Pipe>, peer: SocketAddr) {
        let shared = self.host.shared.clone();
        let worker = shared.workers.choose(&mut rand::rng()).filter(|_| !shared.stop.has_begun());
        let Some(worker) = worker.cloned() else { return };
        worker.send(Mail::Spawn(Box::new(move |cell| {
            let config = ListenerConfig::new("simulated", peer, Transport::Tcp);
            let listener = Arc::new(ListenerState::new(config, None, &shared.limits()));
            let opened = Opened::over(pipe, listener.clone(), peer, shared.metrics.clone());
            crate::connection::spawn_opening(cell, listener, peer, async move |_| Ok(opened));
        })));
    }
}
