//! The entry point for client connections that other nodes relay to this one.

use std::sync::Arc;

use super::home::HomeHandle;
use crate::connection::relay::RelayedConnection;
use crate::connection::spawn_relayed;
use crate::net::relay_handshake::RelayHandshake;
use crate::ports::Pipe;
use crate::worker::mail::Mail;

impl HomeHandle {
    /// Accepts a client connection that another node relays here because this node holds the
    /// session. This is the receiving end of [`Peers::relay`](crate::ports::Peers::relay).
    pub fn accept_relayed(&self, via: Arc<str>, handshake: &[u8], pipe: Box<dyn Pipe>) {
        let Some(handshake) = RelayHandshake::decode(handshake) else { return };
        let (home, shared) = (self.home().clone(), self.broker().shared());
        let client_id = &handshake.client.client_id;
        let any = || (crate::worker::lane_of(client_id) % shared.workers.len() as u64) as usize;
        let worker = home.clients.place(client_id).map_or_else(any, |place| place.worker.into());
        if let Some(worker) = shared.workers.get(worker) {
            let arriving = RelayedConnection { via, handshake, pipe };
            worker.send(Mail::Spawn(Box::new(|cell| spawn_relayed(cell, home, arriving))));
        }
    }
}
