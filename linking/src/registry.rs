//! The links of this node as every part of linking sees them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use actix::{Addr, Message, Recipient};
use parking_lot::{Mutex, RwLock};
use spanmq_link_protocol::binding::{ClientIdentity, Principal};
use spanmq_link_protocol::cap::{RateDemand, Volume};
use spanmq_link_protocol::checkup::Checkup;
use spanmq_link_protocol::config::{DEFAULT_PRIORITY, LinkConfig};
use spanmq_link_protocol::dedup::DedupWindow;
use spanmq_link_protocol::hub::SiteDemand;
use spanmq_link_protocol::line::Backlog;
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::retained::{Doubts, RecentRetained};
use spanmq_link_protocol::skew::SkewEstimate;
use spanmq_link_protocol::status::ClassMetrics;

use crate::buffer::{BufferStats, LinkBuffer, is_late};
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

/// The buffer has something for a connection.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Wake;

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
    class_metrics: Mutex<Vec<ClassMetrics>>,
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
    /// Of a link with classes.
    pub(crate) recent_retained: Mutex<RecentRetained>,
    /// Of a link with a cap, as of the last look.
    pub(crate) volume: Mutex<Option<Volume>>,
    pub(crate) rate_demand: Mutex<RateDemand>,
    /// What the hub wants of a site that sends on demand. None: everything.
    pub(crate) hub_demand: RwLock<Option<Arc<SiteDemand>>>,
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
            class_metrics: Mutex::default(),
            recent_retained: Mutex::default(),
            volume: Mutex::default(),
            rate_demand: Mutex::default(),
            hub_demand: RwLock::default(),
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

    /// As [`Self::buffer_stats`], by class.
    pub(crate) fn class_metrics(&self) -> Vec<ClassMetrics> {
        let Some(buffer) = self.buffer.read().clone() else { return Vec::new() };
        let mut metrics = self.class_metrics.lock();
        if let Some(buffer) = buffer.try_lock() {
            *metrics = buffer.class_metrics();
        }
        metrics.clone()
    }

    /// The highest priority that has a backlog.
    pub(crate) fn highest_waiting_priority(&self) -> Option<u8> {
        let (classes, now_ms) = (self.class_metrics(), spanmq_clock::wall_ms());
        let waits = |oldest_at_ms: Option<u64>| oldest_at_ms.is_some_and(|at| is_late(at, now_ms));
        let waiting = classes.iter().filter(|class| waits(class.buffer.oldest_at_ms));
        let any = waits(self.buffer_stats()?.oldest_at_ms).then_some(DEFAULT_PRIORITY);
        waiting.map(|class| class.priority).max().or(any)
    }

    /// Makes every connection look into the buffer.
    pub(crate) fn wake(&self) {
        for waker in self.wakers.read().iter().filter(|it| !it.woken.swap(true, Ordering::AcqRel)) {
            waker.actor.do_send(Wake);
        }
    }

    /// The volume of its cap, if that is used up.
    pub(crate) fn used_up_volume(&self) -> Option<Volume> {
        self.volume.lock().filter(Volume::is_used_up)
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
