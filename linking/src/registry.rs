//! The registry of this node's links, with the per-link state that all modules share.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use actix::{Message, Recipient};
use parking_lot::{Mutex, RwLock};
use spanmq_link_protocol::backoff::PAUSE_MAX;
use spanmq_link_protocol::binding::{ClientIdentity, Principal};
use spanmq_link_protocol::cap::{RateDemand, Volume};
use spanmq_link_protocol::config::{DEFAULT_PRIORITY, LinkConfig, RetainedMode};
use spanmq_link_protocol::dedup::DedupWindow;
use spanmq_link_protocol::health_check::Checkup;
use spanmq_link_protocol::hub::SiteDemand;
use spanmq_link_protocol::inbound::DropCause;
use spanmq_link_protocol::line::Backlog;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::retained::SuspectTopics;
use spanmq_link_protocol::skew::SkewEstimate;
use spanmq_link_protocol::status::ClassMetrics;
use spanmq_queue::HolderKind;
use spanmq_queue::loss::{LossCounts, Tally};
use spanmq_segment::DiskSpace;

use crate::buffer::{Blocked, BufferStats, LinkBuffer, Share, is_late};
use crate::mqtt_handle::MqttHandle;
use crate::remote_half::RemoteHalf;
use crate::status::Status;
use crate::subacks::Coverage;
use crate::warnings::Warnings;

/// How long the link's status shows that this node refused a client of the remote. Such a client
/// retries within this time, so an older refusal is outdated.
const REFUSAL_SHOWN: Duration = PAUSE_MAX.saturating_add(Duration::from_secs(120));

/// One link's entry in the replicated list of links.
#[derive(Debug, Clone, PartialEq)]
pub struct LinkEntry {
    /// The validated configuration.
    pub config: Arc<LinkConfig>,
    /// Whether an operator has paused the link, so that messages are buffered but not sent.
    pub paused: bool,
    /// The Raft log index of the link's last change.
    pub revision: u64,
}

impl LinkEntry {
    pub(crate) fn running(&self) -> bool {
        self.config.enable
    }
}

/// Tells the task of a forwarding connection that the link's buffer has messages for it.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Wake;

/// A handle for waking the task that sends a link's buffered messages over one connection.
#[derive(Clone)]
pub(crate) struct Waker {
    pub(crate) woken: Arc<AtomicBool>,
    pub(crate) actor: Recipient<Wake>,
}

/// The state of one link on this node, whether it is enabled or not.
pub(crate) struct LinkState {
    pub(crate) entry: RwLock<LinkEntry>,
    pub(crate) status: Arc<Status>,
    /// None until the buffer is open. A disabled link keeps it.
    pub(crate) buffer: RwLock<Option<Arc<Mutex<LinkBuffer>>>>,
    /// The free disk space that its buffer must leave to those of other links.
    pub(crate) withheld_bytes: AtomicU64,
    /// The size on disk that its buffer is sure of.
    pub(crate) assured_bytes: AtomicU64,
    /// The QoS 0 messages that were dropped before its buffer, and are not counted there yet.
    pub(crate) shed: AtomicU64,
    /// Cached buffer statistics, used while the buffer is locked.
    stats: Mutex<BufferStats>,
    class_metrics: Mutex<Vec<ClassMetrics>>,
    blocked: Mutex<Blocked>,
    pub(crate) wakers: RwLock<Vec<Waker>>,
    pub(crate) seen: Mutex<DedupWindow>,
    /// The revision of the link's configuration that its tasks on this node have applied.
    pub(crate) applied: AtomicU64,
    pub(crate) skew: Mutex<SkewEstimate>,
    pub(crate) speakers: Mutex<Speakers>,
    /// When and why a client acting for the remote was last refused.
    refused: Mutex<Option<(Instant, Reason)>>,
    pub(crate) checkup: Mutex<Checkup>,
    pub(crate) remote_half: RemoteHalf,
    /// The remote's last request for a new login, until it is taken up.
    pub(crate) renewal: Mutex<Option<spanmq_link_protocol::control::Renewal>>,
    pub(crate) backlog: Mutex<Backlog>,
    pub(crate) mqtt: RwLock<Option<Arc<MqttHandle>>>,
    pub(crate) warnings: Arc<Mutex<Warnings>>,
    pub(crate) doubts: Mutex<SuspectTopics>,
    /// The volume usage at the last check. `None` if the link has no volume cap.
    pub(crate) volume: Mutex<Option<Volume>>,
    pub(crate) rate_demand: Mutex<RateDemand>,
    /// For a site that sends on demand, the filters that the hub wants. `None` means send
    /// everything.
    pub(crate) hub_demand: RwLock<Option<Arc<SiteDemand>>>,
    pub(crate) control: crate::control::channel::Channel,
    pub(crate) fetches: crate::fetch_state::Fetches,
    pub(crate) region: crate::region_state::RegionTasks,
}

impl LinkState {
    pub(crate) fn new(entry: LinkEntry) -> Arc<Self> {
        Arc::new(Self {
            entry: RwLock::new(entry),
            status: Status::new(),
            buffer: RwLock::new(None),
            withheld_bytes: AtomicU64::new(0),
            assured_bytes: AtomicU64::new(0),
            shed: AtomicU64::new(0),
            stats: Mutex::default(),
            wakers: RwLock::new(Vec::new()),
            seen: Mutex::new(DedupWindow::default()),
            applied: AtomicU64::new(0),
            skew: Mutex::new(SkewEstimate::default()),
            speakers: Mutex::new(Speakers::default()),
            refused: Mutex::default(),
            checkup: Mutex::default(),
            remote_half: RemoteHalf::default(),
            renewal: Mutex::default(),
            backlog: Mutex::default(),
            mqtt: RwLock::default(),
            warnings: Arc::default(),
            doubts: Mutex::default(),
            class_metrics: Mutex::default(),
            blocked: Mutex::default(),
            volume: Mutex::default(),
            rate_demand: Mutex::default(),
            hub_demand: RwLock::default(),
            control: Default::default(),
            fetches: Default::default(),
            region: Default::default(),
        })
    }

    /// Whether the link follows retained messages, unless this node knows that the remote offers none.
    pub(crate) fn may_fetch(&self) -> bool {
        self.entry.read().config.retained == RetainedMode::Follow
            && *self.status.server().answers_fetches.lock() != Some(false)
    }

    /// Whether the link's buffer has neither opened nor failed to open yet.
    pub(crate) fn is_opening(&self) -> bool {
        self.buffer.read().is_none() && self.status.view().trouble.is_none()
    }

    /// Whether the link needs a share of the memory and the disk: it is enabled, or has kept a backlog.
    pub(crate) fn needs_share(&self) -> bool {
        let is_enabled = self.entry.read().running();
        is_enabled || self.buffer_stats().is_some_and(|it| it.messages > 0)
    }

    /// Records that this node has refused a client acting for the remote.
    pub(crate) fn refuses(&self, reason: Reason) {
        *self.refused.lock() = Some((Instant::now(), reason));
    }

    /// Counts an incoming message that is not delivered, and warns if its sender will not repeat it.
    pub(crate) fn drops_inbound(&self, why: &DropCause) {
        self.status.inbound.dropped(why);
        let detail = match why {
            DropCause::BadPayload(error) => error.to_string(),
            DropCause::BadTopic => "its topic is invalid, or may not cross a link".to_owned(),
            _ => return,
        };
        self.warnings.lock().add(Reason::with_detail(ReasonWord::InboundUnusable, &detail));
    }

    /// Why this node last refused a client of the remote, unless that was over `REFUSAL_SHOWN` ago.
    pub(crate) fn refused(&self) -> Option<Reason> {
        let refused = self.refused.lock();
        refused.as_ref().filter(|(at, _)| at.elapsed() < REFUSAL_SHOWN).map(|(_, why)| why.clone())
    }

    /// Runs the buffer's periodic maintenance, unless the buffer is currently locked.
    pub(crate) fn maintain_buffer(&self, share: Share) {
        let buffer = self.buffer.read().clone();
        if let Some(mut buffer) = buffer.as_ref().and_then(|buffer| buffer.try_lock()) {
            let shed = self.shed.swap(0, Ordering::Relaxed);
            self.status.matched.fetch_add(shed, Ordering::Relaxed);
            buffer.count_overflow(shed);
            buffer.set_share(share);
            buffer.maintain();
        }
    }

    /// Whether this node may still have to repeat a retained value. It does not wait for a busy buffer.
    pub(crate) fn owes_repeat(&self) -> bool {
        let buffer = self.buffer.read().clone();
        buffer.is_some_and(|it| it.try_lock().is_none_or(|it| it.sent_values.owes_repeat()))
    }

    /// Returns the buffer's statistics, or `None` without a buffer. While the buffer is locked,
    /// this returns the previous values, so the caller never waits for the disk.
    pub(crate) fn buffer_stats(&self) -> Option<BufferStats> {
        let buffer = self.buffer.read().clone()?;
        let mut stats = self.stats.lock();
        if let Some(buffer) = buffer.try_lock() {
            *stats = buffer.stats();
        }
        Some(*stats)
    }

    /// Like [`Self::buffer_stats`], but for each traffic class.
    pub(crate) fn class_metrics(&self) -> Vec<ClassMetrics> {
        let Some(buffer) = self.buffer.read().clone() else { return Vec::new() };
        let mut metrics = self.class_metrics.lock();
        if let Some(buffer) = buffer.try_lock() {
            *metrics = buffer.class_metrics();
        }
        metrics.clone()
    }

    /// Like [`Self::buffer_stats`], for what keeps messages from being sent.
    pub(crate) fn blocked(&self) -> Blocked {
        let Some(buffer) = self.buffer.read().clone() else { return Blocked::default() };
        let mut blocked = self.blocked.lock();
        if let Some(buffer) = buffer.try_lock() {
            *blocked = buffer.blocked();
        }
        blocked.clone()
    }

    /// The highest priority among the classes whose oldest buffered message has waited long enough
    /// to count as late; `None` if no message has.
    pub(crate) fn highest_waiting_priority(&self) -> Option<u8> {
        let (classes, now_ms) = (self.class_metrics(), spanmq_clock::expiry_clock_ms());
        let waits = |oldest_at_ms: Option<u64>| oldest_at_ms.is_some_and(|at| is_late(at, now_ms));
        let waiting = classes.iter().filter(|class| waits(class.buffer.oldest_at_ms));
        let any = waits(self.buffer_stats()?.oldest_at_ms).then_some(DEFAULT_PRIORITY);
        waiting.map(|class| class.priority).max().or(any)
    }

    /// Wakes all of the link's connections, so that they fetch from the buffer.
    pub(crate) fn wake(&self) {
        for waker in self.wakers.read().iter().filter(|it| !it.woken.swap(true, Ordering::AcqRel)) {
            waker.actor.do_send(Wake);
        }
    }

    /// Returns the volume usage if the link has reached its volume cap.
    pub(crate) fn used_up_volume(&self) -> Option<Volume> {
        self.volume.lock().filter(Volume::is_used_up)
    }
}

/// The identity of a client that acts on behalf of a remote cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Speaker {
    /// The client's authenticated identity.
    pub principal: Principal,
    /// The prefix that the remote's client IDs have in common.
    pub prefix: Arc<str>,
}

impl Speaker {
    pub(crate) fn of(client: &ClientIdentity) -> Self {
        let id = client.client_id.as_str();
        // Cut off the suffix that names the connection's role (route sync, message forwarding or
        // probe), to get the prefix that all client IDs of the remote share (W-4).
        let ends = [":routesync", ":msg:", ":probe:"];
        let end = ends.iter().filter_map(|end| id.find(end)).min();
        Self {
            principal: Principal::of(client),
            prefix: id.get(..end.unwrap_or(id.len())).unwrap_or(id).into(),
        }
    }
}

/// The client identity that is connected to this node under the remote's name, and its open
/// connections. The name is reserved for that identity while any of them is open.
#[derive(Debug, Default)]
pub(crate) struct Speakers {
    holder: Option<Speaker>,
    connections: std::collections::HashSet<u64>,
}

impl Speakers {
    pub(crate) fn holder(&self) -> Option<&Speaker> {
        self.holder.as_ref()
    }

    pub(crate) fn has(&self, connection: u64) -> bool {
        self.connections.contains(&connection)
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
    /// This cluster's identifier in a message's trail, the list of hops used to detect loops.
    pub(crate) signature: Arc<str>,
    links: RwLock<HashMap<Arc<str>, Arc<LinkState>>>,
    pub(crate) copies: std::sync::OnceLock<Box<dyn crate::BufferCopies>>,
    pub(crate) space: DiskSpace,
    /// Whether this node has the alarm `disk_full`, which the replicated state cannot hold.
    pub(crate) is_disk_full: AtomicBool,
    /// The node's memory limit, and the number of links that share it.
    pub(crate) memory_bytes: u64,
    pub(crate) sharing: AtomicU64,
    /// The size on disk that sessions leave to each link's buffer.
    pub(crate) kept_bytes: AtomicU64,
    /// The memory of the QoS 0 messages that wait for the store thread.
    pub(crate) waiting_bytes: Arc<AtomicU64>,
    pub(crate) coverage: Coverage,
    /// The topics of the enabled links with `retained = follow`.
    pub(crate) followed: Coverage<LinkState>,
    pub(crate) sources: crate::sources::Sources,
    pub(crate) marks: crate::marks::Marks,
    pub(crate) inbox: crate::control::Inbox,
    /// Links whose buffer was dropped on purpose since the node started.
    pub(crate) dropped: Mutex<std::collections::HashSet<String>>,
    /// The losses that the node's ledger has not taken yet.
    pub(crate) losses: Mutex<Tally>,
}

impl Registry {
    pub(crate) fn new(signature: Arc<str>, space: DiskSpace, memory_bytes: u64) -> Self {
        Self { signature, space, memory_bytes, ..Self::default() }
    }

    /// Indexes the topics of the links. Call it after each change of them.
    pub(crate) fn index_topics(&self) {
        let links = Vec::from_iter(
            self.all().into_iter().map(|it| (it.entry.read().config.clone(), it.clone())),
        );
        self.coverage.replace(
            links.iter().map(|(link, state)| (link.clone(), state.status.subacks.clone())),
        );
        let followed =
            links.iter().filter(|(link, _)| link.enable && link.retained == RetainedMode::Follow);
        self.followed.cover(followed.flat_map(|(link, state)| {
            link.prefixes.here(&link.topics).into_iter().map(|filter| (filter, state.clone()))
        }));
    }

    pub(crate) fn report_loss(&self, link: &str, lost: &LossCounts) {
        if !lost.is_empty() {
            self.losses.lock().add(HolderKind::Link.named(link), lost);
        }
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
