//! State shared by the publishers and subscribers of a load test: the stop flag, the expected
//! message totals, and the ports to reconnect to.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::client::{Client, Connect, Packet};
use crate::harness::eventually;
use anyhow::ensure;

/// How long a client keeps trying to reconnect.
const RECONNECT_LIMIT: Duration = Duration::from_secs(60);

pub struct Load {
    /// The nodes' MQTT ports. A client that loses its connection tries the next one.
    ports: Vec<u16>,
    tried: AtomicUsize,
    /// When set, publishers complete their in-flight messages and stop.
    pub stop: AtomicBool,
    /// The number of messages published per topic. Set once all publishers have stopped.
    pub totals: OnceLock<BTreeMap<String, u64>>,
    pub resent: AtomicU64,
    pub acknowledged: AtomicU64,
    pub subscribed: AtomicUsize,
    connections: AtomicU64,
    /// The longest time that a publisher waited for an acknowledgement, reconnects included.
    pub longest_wait_ms: AtomicU64,
    /// The first failure of any client, which makes all other clients stop.
    failed: OnceLock<String>,
}

impl Load {
    pub fn new(ports: Vec<u16>) -> Self {
        Self {
            ports,
            tried: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
            totals: OnceLock::new(),
            resent: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            subscribed: AtomicUsize::new(0),
            connections: AtomicU64::new(0),
            longest_wait_ms: AtomicU64::new(0),
            failed: OnceLock::new(),
        }
    }

    /// Returns `result` unchanged, and records an error so that the other clients stop.
    pub fn guard<T>(&self, result: anyhow::Result<T>) -> anyhow::Result<T> {
        if let Err(error) = &result {
            self.failed.get_or_init(|| format!("{error:#}"));
        }
        result
    }

    pub fn ensure_ok(&self) -> anyhow::Result<()> {
        self.failed.get().map_or(Ok(()), |first| Err(anyhow::anyhow!("{first}")))
    }

    pub fn connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    pub fn wait_subscribed(&self, count: usize) -> anyhow::Result<()> {
        self.wait("subscriptions", || self.subscribed.load(Ordering::Relaxed) >= count)
    }

    pub(super) fn wait_connected(&self, count: usize) -> anyhow::Result<()> {
        self.wait("connections", || self.connections() >= count as u64)
    }

    /// Waits until more than 20 further messages have been acknowledged.
    pub fn wait_running(&self) -> anyhow::Result<()> {
        let before = self.acknowledged.load(Ordering::Relaxed);
        self.wait("messages", || self.acknowledged.load(Ordering::Relaxed) > before + 20)
    }

    fn wait(&self, what: &str, done: impl Fn() -> bool) -> anyhow::Result<()> {
        eventually(RECONNECT_LIMIT, || {
            // Stop waiting if another client has failed.
            ensure!(self.ensure_ok().is_err() || done(), "no {what}");
            Ok(())
        })?;
        self.ensure_ok()
    }

    /// Lets the clients keep publishing for `time`, for example until a randomly chosen moment to
    /// kill a node. Fails if a client has failed.
    pub fn pause(&self, time: Duration) -> anyhow::Result<()> {
        std::thread::sleep(time);
        self.ensure_ok()
    }

    /// Connects, and retries while the nodes are down. Checks that Session Present equals `again`.
    pub fn connect(&self, connect: &Connect, again: bool) -> anyhow::Result<Client> {
        let (client, present) = eventually(RECONNECT_LIMIT, || {
            if let Err(failed) = self.ensure_ok() {
                return Ok(Err(failed));
            }
            let next = self.tried.fetch_add(1, Ordering::Relaxed) % self.ports.len();
            Client::connect(self.ports[next], connect).map(Ok)
        })??;
        ensure!(present == again, "{}: session present is {present}", connect.client_id);
        self.connections.fetch_add(1, Ordering::Relaxed);
        Ok(client)
    }
}

/// The result of waiting for a packet.
pub(super) enum Next {
    Packet(Packet),
    Nothing,
    /// The connection was closed, possibly in the middle of a packet.
    Ended,
}

/// Waits for a packet. A protocol violation by the server is an error; a lost connection is not.
pub(super) fn next(client: &mut Client, limit: Duration) -> anyhow::Result<Next> {
    let start = Instant::now();
    match client.receive(limit) {
        // The node is shutting down or being drained, which counts as a lost connection.
        Ok(Some(Packet::Disconnect { code: 0x8B | 0x9C, .. })) => Ok(Next::Ended),
        Ok(Some(packet)) => Ok(Next::Packet(packet)),
        Ok(None) => Ok(Next::Ended),
        Err(error) => match error.to_string() {
            text if text.starts_with("nothing came") && start.elapsed() >= limit => {
                Ok(Next::Nothing)
            }
            text if text == "the server closed in the middle of a packet" => Ok(Next::Ended),
            _ => Err(error),
        },
    }
}
