//! Clients that reconnect to the next server immediately when they lose their connection.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::event_loop::Outputs;
use crate::wire::{self, Version};

/// The delay before the next attempt after a refused CONNECT.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Reconnecting {
    version: Version,
    servers: Vec<SocketAddr>,
    names: Vec<String>,
    keep: bool,
    /// For each client, the index of its current server.
    at: Vec<usize>,
    /// For each client, when it lost its connection. `None` while it is connected.
    lost: Vec<Option<Instant>>,
    /// Scheduled reconnects as (time, client), earliest first.
    retries: VecDeque<(Instant, usize)>,
    /// Reconnect times in microseconds, from the connection loss to the CONNACK.
    pub(super) times: Histogram<u64>,
}

impl Reconnecting {
    /// Creates the reconnect state. Assumes that `Net::connect` has spread the clients over
    /// `servers` round-robin.
    pub(super) fn new(
        version: Version,
        servers: Vec<SocketAddr>,
        names: Vec<String>,
        keep: bool,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            version,
            keep,
            at: (0..names.len()).map(|client| client % servers.len()).collect(),
            lost: vec![None; names.len()],
            retries: VecDeque::new(),
            times: Histogram::new_with_max(600_000_000, 3)?,
            servers,
            names,
        })
    }

    pub(super) fn is_connected(&self, client: usize) -> bool {
        self.lost[client].is_none()
    }

    pub(super) fn all_connected(&self) -> bool {
        self.lost.iter().all(Option::is_none)
    }

    /// Records that the client lost its connection, and connects it to the next server.
    pub(super) fn on_close(&mut self, net: &mut Outputs<'_>, client: usize) {
        self.lost[client].get_or_insert_with(Instant::now);
        self.dial_next(net, client);
    }

    /// Handles a CONNACK and returns whether the client was accepted. A refusal schedules a retry.
    pub(super) fn on_connack(&mut self, client: usize, code: u8) -> bool {
        if code != 0 {
            self.retries.push_back((Instant::now() + PAUSE, client));
            return false;
        }
        if let Some(lost) = self.lost[client].take() {
            self.times.saturating_record(lost.elapsed().as_micros() as u64);
        }
        true
    }

    pub(super) fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        while let Some((_, client)) = self.retries.pop_front_if(|(at, _)| *at <= now) {
            self.dial_next(net, client);
        }
    }

    fn dial_next(&mut self, net: &mut Outputs<'_>, client: usize) {
        self.at[client] = (self.at[client] + 1) % self.servers.len();
        net.redial(client, self.servers[self.at[client]]);
        wire::connect(net.out(client), self.version, &self.names[client], self.keep, None);
    }
}
