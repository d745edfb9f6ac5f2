//! The state and the helpers that all MQTT clients of the demo share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use parking_lot::Mutex;

use crate::fleet::{Report, ReportKind};
use crate::layout::{Layout, NODES};
use crate::ledger::Ledger;
use crate::model::Event;

/// Session expiry in seconds, long enough to outlast any outage in the demo.
pub(super) const SESSION_EXPIRY: u32 = 3_600;
/// Delay before a client tries the next node.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// How often a waiting client checks whether it should stop.
pub(super) const POLL_PERIOD: Duration = Duration::from_millis(100);
/// A truck's status topic is this prefix, followed by its number.
pub(super) const STATUS_TOPIC: &str = "status/truck-";
pub(super) const ONLINE: &str = "online";

pub(super) struct Shared {
    pub(super) layout: Layout,
    pub(super) ledger: Arc<Mutex<Ledger>>,
    pub(super) publishing: AtomicBool,
    pub(super) running: AtomicBool,
    /// The index of the cluster to which the trucks connect.
    pub(super) cluster: AtomicUsize,
    events: Sender<Event>,
}

impl Shared {
    pub(super) fn new(layout: Layout, ledger: Arc<Mutex<Ledger>>, events: Sender<Event>) -> Self {
        let (publishing, running) = (AtomicBool::new(true), AtomicBool::new(true));
        Self { layout, ledger, publishing, running, cluster: AtomicUsize::new(0), events }
    }

    pub(super) fn is_publishing(&self) -> bool {
        self.publishing.load(Ordering::Relaxed)
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.load(Ordering::Relaxed)
    }

    pub(super) fn cluster(&self) -> usize {
        self.cluster.load(Ordering::Relaxed)
    }

    /// The MQTT port for a client's attempt with this number. Each attempt uses the next node.
    pub(super) fn port(&self, cluster: usize, attempt: usize) -> u16 {
        self.layout.mqtt[cluster][attempt % NODES]
    }

    pub(super) fn report(&self, truck: u8, cluster: usize, kind: ReportKind) {
        // Ignore a send error: the demo is ending.
        let _ = self.events.send(Event::Fleet(Report { truck, cluster, kind }));
    }
}

pub(super) fn spawn(
    name: &str,
    body: impl FnOnce() + Send + 'static,
) -> anyhow::Result<JoinHandle<()>> {
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(body);
    thread.context("cannot start a thread")
}

pub(super) fn micros() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}
