//! Clients that lose their server and connect to the next one, at once.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::event_loop::Outputs;
use crate::wire::{self, Version};

/// Pause after a server that refused.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Returning {
    version: Version,
    servers: Vec<SocketAddr>,
    names: Vec<String>,
    keep: bool,
    /// By client: its server's position.
    at: Vec<usize>,
    /// By client: when it lost its connection, until it has one again.
    lost: Vec<Option<Instant>>,
    /// Who tries again, and when; in this order.
    again: VecDeque<(Instant, usize)>,
    /// Microseconds from the loss to the CONNACK.
    pub(super) times: Histogram<u64>,
}

impl Returning {
    /// For clients that `Net::connect` has connected to `servers` in turn.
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
            again: VecDeque::new(),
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

    /// The connection has ended.
    pub(super) fn on_close(&mut self, net: &mut Outputs<'_>, client: usize) {
        self.lost[client].get_or_insert_with(Instant::now);
        self.dial_next(net, client);
    }

    /// Whether the client is back.
    pub(super) fn on_connack(&mut self, client: usize, code: u8) -> bool {
        if code != 0 {
            self.again.push_back((Instant::now() + PAUSE, client));
            return false;
        }
        if let Some(lost) = self.lost[client].take() {
            self.times.saturating_record(lost.elapsed().as_micros() as u64);
        }
        true
    }

    pub(super) fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        while let Some((_, client)) = self.again.pop_front_if(|(at, _)| *at <= now) {
            self.dial_next(net, client);
        }
    }

    fn dial_next(&mut self, net: &mut Outputs<'_>, client: usize) {
        self.at[client] = (self.at[client] + 1) % self.servers.len();
        net.redial(client, self.servers[self.at[client]]);
        wire::connect(net.out(client), self.version, &self.names[client], self.keep, None);
    }
}
