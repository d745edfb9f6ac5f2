//! The links of this node as every part of linking sees them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use actix::{Addr, Recipient};
use parking_lot::{Mutex, RwLock};
use spanmq_link_protocol::binding::{ClientIdentity, Principal};
use spanmq_link_protocol::checkup::Checkup;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::dedup::DedupWindow;
use spanmq_link_protocol::line::Backlog;
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::retained::Doubts;
use spanmq_link_protocol::skew::SkewEstimate;

use crate::buffer::{BufferStats, LinkBuffer};
use crate::forwarder::Wake;
use crate::mqtt_link::MqttLink;
use crate::status::Status;
use crate::subacks::Coverage;
use crate::warnings::Warnings;

/// A remote that is refused comes again within seconds; one that is not seen any more has changed.
const REFUSED_LATELY: Duration = Duration::from_secs(60);

/// One configured link, as the replicated list has it.
#[derive(Debug, Clone, PartialEq)]
pub struct LinkEntry {
    /// Checked configuration.
    pub config: Arc<LinkConfig>,
    /// Paused by an operator: buffer, do not send.
    pub paused: bool,
    /// Raft index of its last change.
    pub revision: u64,
}

impl LinkEntry {
    pub(crate) fn running(&self) -> bool {
        self.config.enable
    }
}

/// A forwarding connection that can be woken.
#[derive(Clone)]
pub(crate) struct Waker {
    pub(crate) woken: Arc<AtomicBool>,
    pub(crate) actor: Recipient<Wake>,
}

/// What belongs to one link on this node, whether it is enabled or not.
pub(crate) struct LinkState {
    pub(crate) entry: RwLock<LinkEntry>,
    pub(crate) status: Arc<Status>,
    /// None while the link is disabled, or its buffer cannot be opened.
    pub(crate) buffer: RwLock<Option<Arc<Mutex<LinkBuffer>>>>,
    /// Its numbers when they were last read.
    stats: Mutex<BufferStats>,
    pub(crate) wakers: RwLock<Vec<Waker>>,
    pub(crate) seen: Mutex<DedupWindow>,
    /// The revision that the actors run by.
    pub(crate) applied: AtomicU64,
    pub(crate) skew: Mutex<SkewEstimate>,
    pub(crate) speakers: Mutex<Speakers>,
    /// When somebody who speaks for the remote was refused last, and why.
    refused: Mutex<Option<(Instant, Reason)>>,
    pub(crate) checkup: Mutex<Checkup>,
    pub(crate) backlog: Mutex<Backlog>,
    pub(crate) mqtt: RwLock<Option<Addr<MqttLink>>>,
    pub(crate) warnings: Arc<Mutex<Warnings>>,
    pub(crate) doubts: Mutex<Doubts>,
}

impl LinkState {
    pub(crate) fn new(entry: LinkEntry) -> Arc<Self> {
        Arc::new(Self {
            entry: RwLock::new(entry),
            status: Status::new(),
            buffer: RwLock::new(None),
            stats: Mutex::default(),
            wakers: RwLock::new(Vec::new()),
            seen: Mutex::new(DedupWindow::default()),
            applied: AtomicU64::new(0),
            skew: Mutex::new(SkewEstimate::default()),
            speakers: Mutex::new(Speakers::default()),
            refused: Mutex::default(),
            checkup: Mutex::default(),
            backlog: Mutex::default(),
            mqtt: RwLock::default(),
            warnings: Arc::default(),
            doubts: Mutex::default(),
        })
    }

    /// It shall run, and it is not known yet whether its buffer can be used.
    pub(crate) fn is_opening(&self) -> bool {
        self.entry.read().running()
            && self.buffer.read().is_none()
            && self.status.view().trouble.is_none()
    }

    /// Somebody who speaks for the remote was refused here.
    pub(crate) fn refuses(&self, reason: Reason) {
        *self.refused.lock() = Some((Instant::now(), reason));
    }

    /// Why, if that was lately.
    pub(crate) fn refused(&self) -> Option<Reason> {
        let refused = self.refused.lock();
        refused.as_ref().filter(|(at, _)| at.elapsed() < REFUSED_LATELY).map(|(_, why)| why.clone())
    }

    /// Marks in the buffer what is done, unless it is being written.
    pub(crate) fn rest_buffer(&self) {
        let buffer = self.buffer.read().clone();
        if let Some(mut buffer) = buffer.as_ref().and_then(|buffer| buffer.try_lock()) {
            buffer.rest();
        }
    }

    /// The numbers of its buffer, if it has one. While that is being written they are those of a
    /// moment before: whoever asks never waits for a disk.
    pub(crate) fn buffer_stats(&self) -> Option<BufferStats> {
        let buffer = self.buffer.read().clone()?;
        let mut stats = self.stats.lock();
        if let Some(buffer) = buffer.try_lock() {
            *stats = buffer.stats();
        }
        Some(*stats)
    }
}

/// Who speaks for a remote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Speaker {
    /// As it has logged in.
    pub principal: Principal,
    /// What its client ids begin with.
    pub prefix: Arc<str>,
}

impl Speaker {
    pub(crate) fn of(client: &ClientIdentity) -> Self {
        let id = client.client_id.as_str();
        // Names of actors and of forwarding connections begin so (W-4).
        let ends = [":routesync", ":msg:", ":probe:"];
        let end = ends.iter().filter_map(|end| id.find(end)).min();
        Self {
            principal: Principal::of(client),
            prefix: id.get(..end.unwrap_or(id.len())).unwrap_or(id).into(),
        }
    }
}

/// Who holds the remote's name on this node, and through which connections.
#[derive(Debug, Default)]
pub(crate) struct Speakers {
    holder: Option<Speaker>,
    connections: std::collections::HashSet<u64>,
}

impl Speakers {
    pub(crate) fn holder(&self) -> Option<&Speaker> {
        self.holder.as_ref()
    }

    pub(crate) fn joined(&mut self, speaker: Speaker, connection: u64) {
        self.holder.get_or_insert(speaker);
        self.connections.insert(connection);
    }

    pub(crate) fn left(&mut self, connection: u64) {
        self.connections.remove(&connection);
        if self.connections.is_empty() {
            self.holder = None;
        }
    }
}

/// All links by name.
#[derive(Default)]
pub(crate) struct Registry {
    /// How this cluster signs the trail of a message.
    pub(crate) signature: Arc<str>,
    links: RwLock<HashMap<Arc<str>, Arc<LinkState>>>,
    pub(crate) copies: std::sync::OnceLock<Box<dyn crate::BufferCopies>>,
    pub(crate) coverage: Coverage,
    /// Links whose buffer was dropped on purpose since the node started.
    pub(crate) dropped: Mutex<std::collections::HashSet<String>>,
}

impl Registry {
    pub(crate) fn new(signature: Arc<str>) -> Self {
        Self { signature, ..Self::default() }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<LinkState>> {
        self.links.read().get(name).cloned()
    }

    pub(crate) fn insert(&self, state: Arc<LinkState>) {
        let name: Arc<str> = state.entry.read().config.name.as_str().into();
        self.links.write().insert(name, state);
    }

    pub(crate) fn remove(&self, name: &str) -> Option<Arc<LinkState>> {
        self.links.write().remove(name)
    }

    pub(crate) fn all(&self) -> Vec<Arc<LinkState>> {
        self.links.read().values().cloned().collect()
    }
}
