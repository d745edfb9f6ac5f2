//! Link actors, the MQTT client to the remote cluster, buffers on disk.
//!
//! The decisions are in `linking/protocol`; here they are performed: one replication actor and
//! `pool_size` forwarding actors per link (`reconciler`), inbound messages where they were read
//! (`inbound`) and a task for each connection that tells routes (`upstream`), one thread that appends to buffers (`store`), and on the leader the watch over
//! learnt actors (`expiry`). A link with `protocol = mqtt` has one actor instead (`mqtt_link`),
//! and one to HTTP or Kafka only a pool (`sink`).
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod alarms;
mod buffer;
mod cap;
mod certs;
mod client;
mod context;
mod copies;
mod demand;
mod events;
mod expiry;
mod forwarder;
mod health;
mod heartbeats;
mod hub;
mod inbound;
mod inbound_counters;
mod incarnation;
mod latency;
mod log_limit;
mod mqtt_link;
mod nodes;
pub mod ports;
mod probe;
mod rates;
mod reconciler;
mod registry;
mod replicator;
mod requests;
mod retained;
mod sink;
mod standing;
mod status;
mod store;
mod subacks;
mod timer;
mod upstream;
mod warnings;

pub use buffer::{BufferProgress, BufferStats, CopiedBatch};
pub use client::Stage;
pub use copies::BufferCopies;
pub use events::Event;
pub use heartbeats::Heartbeat;
pub use hub::ReportedBacklog;
pub use inbound::{Answer, ControlPublish, ControlReply, InboundClient};
pub use inbound_counters::InboundCounters;
pub use latency::RecentView;
pub use probe::{PeerLimits, ProbeReport};
pub use registry::{LinkEntry, Speaker};
pub use standing::Standing;
pub use status::{LatencyView, Status, StatusView};
pub use store::{Batch, Outbound};

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use actix::{Actor, Addr};
use spanmq_link_protocol::cap::Volume;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::expiry::ExpirySettings;
use spanmq_link_protocol::mqtt::SessionReport;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::HEARTBEAT_INTERVAL;
use spanmq_link_protocol::retained::SyncReport;
use spanmq_link_protocol::status::{ClassMetrics, VolumeMetrics};
use spanmq_supervisor::{Critical, Supervisor};
use spanmq_topic::Subscription;

use context::Common;
use expiry::ExpiryWatch;
use heartbeats::Heartbeats;
use hub::Hub;
use incarnation::Incarnations;
use log_limit::LogLimit;
use ports::{BoxFuture, Ports};
use reconciler::{Configure, Heard, Reconciler, StopAll};
use registry::Registry;
use store::Store;
use upstream::Upstream;

/// How often a caller that waits for a pool looks again.
const SETTLE_PERIOD: Duration = Duration::from_millis(20);
/// How long a node that stops waits for the counts of its volumes to be stored.
const STORE_LIMIT: Duration = Duration::from_secs(2);
/// How often it is seen whether the reconciler of the links lives.
const LIFE_PERIOD: Duration = Duration::from_secs(1);

/// What linking is started with.
#[derive(Debug, Clone)]
pub struct LinkingConfig {
    /// `cluster.name`.
    pub cluster: Arc<str>,
    /// `NAME@HOST`.
    pub node: Arc<str>,
    /// The node's data folder; linking uses `links/` in it.
    pub data_dir: PathBuf,
    /// `links.resync_interval`; none = off.
    pub resync_interval: Option<Duration>,
    /// Every append to a buffer is synced (`durability = local-fsync`).
    pub fsync: bool,
    /// Number of this node in the cluster; alarms carry it.
    pub node_id: u64,
    /// Actor TTL, `links.route_hold` and `links.gc_interval`.
    pub expiry: ExpirySettings,
    /// How this cluster signs the trail of a message.
    pub signature: Arc<str>,
    /// `mqtt.max_packet_size`; larger messages of a remote are dropped.
    pub packet_bytes_max: usize,
    /// `links.site_absent_after`; zero = no alarm.
    pub site_absent_after: Duration,
}

/// Linking on this node.
pub struct Linking {
    registry: Arc<Registry>,
    upstream: Upstream,
    store: Arc<Store>,
    expiry_watch: Arc<ExpiryWatch>,
    heartbeats: Arc<Heartbeats>,
    reconciler: Addr<Reconciler>,
    common: Common,
    hub: Arc<Hub>,
    runtime: tokio::runtime::Handle,
    actor_ttl: Duration,
}

/// Something that is not as it should be.
#[derive(Debug, Clone, PartialEq)]
pub struct Warning {
    /// What.
    pub reason: Reason,
    /// Who speaks for the remote on this node, if that matters.
    pub speaker: Option<Speaker>,
}

impl Linking {
    /// Starts the threads of linking. `runtime` runs the tasks of inbound connections and the
    /// leader's watch.
    ///
    /// # Errors
    /// When a thread or a folder cannot be made.
    pub fn start(
        config: &LinkingConfig,
        ports: Ports,
        runtime: tokio::runtime::Handle,
    ) -> std::io::Result<Self> {
        let links = config.data_dir.join("links");
        std::fs::create_dir_all(&links)?;
        let registry = Arc::new(Registry::new(config.signature.clone()));
        let store = Arc::new(Store::start(registry.clone())?);
        let common = Common {
            local_cluster: config.cluster.clone(),
            node: config.node.clone(),
            data_dir: config.data_dir.clone(),
            resync_interval: config.resync_interval,
            heartbeat_interval: HEARTBEAT_INTERVAL.min(config.expiry.ttl / 3),
            fsync: config.fsync,
            log_limit: Arc::new(LogLimit::default()),
            registry: registry.clone(),
            ports: ports.clone(),
            store: store.clone(),
            node_id: config.node_id,
            packet_bytes_max: config.packet_bytes_max,
            incarnations: Arc::new(Incarnations::open(links.join("incarnations"))),
        };
        let expiry_watch = ExpiryWatch::new(config.expiry, ports.clone());
        let watch = expiry_watch.clone();
        let supervisor = Supervisor::new(runtime.clone());
        supervisor.spawn("watch over remote actors", move || watch.clone().run());
        let (hub, absent_after) = (Arc::<Hub>::default(), config.site_absent_after);
        let parts = (common.clone(), hub.clone());
        supervisor.spawn("alarms of links", move || {
            alarms::run(parts.0.clone(), parts.1.clone(), absent_after)
        });
        let parts = (common.clone(), hub.clone());
        supervisor.spawn("demand for sites", move || parts.1.clone().tell_demand(parts.0.clone()));
        let reconciler = start_actors(common.clone())?;
        let parts = (registry.clone(), ports.leader.clone(), reconciler.clone());
        supervisor.spawn("checkups of links", move || {
            health::run(parts.0.clone(), parts.1.clone(), parts.2.clone())
        });
        let heartbeats = Arc::new(Heartbeats::default());
        Ok(Self {
            common,
            hub,
            upstream: Upstream::new(
                config.cluster.clone(),
                registry.clone(),
                ports,
                heartbeats.clone(),
                runtime.clone(),
                config.packet_bytes_max,
            ),
            store,
            reconciler,
            registry,
            expiry_watch,
            heartbeats,
            runtime,
            actor_ttl: config.expiry.ttl,
        })
    }

    /// The replicated list of links, whole, whenever it has changed.
    pub fn configure(&self, links: Vec<LinkEntry>) {
        self.reconciler.do_send(Configure(links));
    }

    /// The first list: afterwards the buffers of its links are open, or cannot be.
    pub async fn begin(&self, links: Vec<LinkEntry>) {
        // An actor that has gone is stopping; nothing is left to wait for.
        if self.reconciler.send(Configure(links)).await.is_ok() {
            while self.registry.all().iter().any(|state| state.is_opening()) {
                tokio::time::sleep(SETTLE_PERIOD).await;
            }
        }
    }

    /// An actor of `remote` has introduced itself to a node of this cluster. If the remote refused
    /// ours until now, they try again at once: most links are made on one side first.
    pub fn remote_spoke(&self, remote: Arc<str>) {
        self.reconciler.do_send(Heard(remote));
    }

    /// Appends messages to the buffers of their links; never waits for a remote or a disk.
    pub fn append(&self, messages: usize, batch: Batch, done: ports::OnOutcomes) {
        self.store.append(messages, batch, done);
    }

    /// Intercepted control publishes of one connection, in order.
    pub fn receive(&self, client: &InboundClient, batch: Vec<ControlPublish>, answer: Answer) {
        self.upstream.receive(client, batch, answer);
    }

    /// None if no link that is online covers one of these subscriptions. Otherwise it ends when the remotes
    /// know them (true), or after a second. `session` is the client id of a persistent session.
    #[must_use]
    pub fn announced(
        &self,
        session: Option<&str>,
        subscriptions: &[Subscription],
    ) -> Option<BoxFuture<bool>> {
        let mut suback = None;
        for subscription in subscriptions {
            let local = || replicator::local(subscription, session);
            self.registry.coverage.hold(subscription.filter(), local, &mut suback);
        }
        let (_, mut released) = suback?;
        Some(Box::pin(async move {
            tokio::time::timeout(subacks::HOLD_MAX, released.recv()).await.is_ok()
        }))
    }

    /// The session of an MQTT link, if it is connected from this node.
    #[must_use]
    pub fn session(&self, link: &str) -> Option<SessionReport> {
        self.registry
            .get(link)?
            .warnings
            .lock()
            .session
            .as_ref()
            .map(|(session, _)| session.clone())
    }

    /// How far retained sync has come, if this node runs it.
    #[must_use]
    pub fn retained_sync(&self, link: &str) -> Option<SyncReport> {
        self.registry.get(link)?.warnings.lock().retained_sync
    }

    /// An inbound connection ended.
    pub fn closed(&self, connection: u64) {
        self.upstream.closed(connection);
        self.hub.closed(connection);
    }

    /// What was heard of remote actors here since the last call; for the leader, every few seconds
    /// (W-28).
    #[must_use]
    pub fn heartbeats(&self) -> Vec<Heartbeat> {
        self.heartbeats.take()
    }

    /// What a node heard, on the leader.
    pub fn heard(&self, heartbeats: Vec<Heartbeat>) {
        let commands = self.expiry_watch.heard(heartbeats);
        let expiry_watch = self.expiry_watch.clone();
        self.runtime.spawn(async move { expiry_watch.propose(commands).await });
    }

    /// Counters and rates of a link begin anew on this node; false when there is none.
    pub fn reset(&self, link: &str) -> bool {
        let Some(state) = self.registry.get(link) else { return false };
        let mut waiting = 0;
        if let Some(buffer) = state.buffer.read().as_ref() {
            let mut buffer = buffer.lock();
            buffer.reset();
            waiting = buffer.stats().messages;
        }
        state.status.reset(waiting);
        true
    }

    /// Waits until this node runs the link as of `revision` and each connection of its pool is up
    /// or has failed once, or `limit` has passed (C-16). A disabled link needs no pool.
    pub async fn settled(&self, link: &str, revision: u64, limit: Duration) {
        let holds = || {
            let state = self.registry.get(link)?;
            if state.applied.load(Ordering::Acquire) < revision {
                return None;
            }
            let (enabled, size) = {
                let entry = state.entry.read();
                (entry.config.enable, entry.config.connections() as usize)
            };
            (!enabled || state.status.is_settled(size)).then_some(())
        };
        let wait = async {
            while holds().is_none() {
                tokio::time::sleep(SETTLE_PERIOD).await;
            }
        };
        // What it is then is told by the status.
        let _ = tokio::time::timeout(limit, wait).await;
    }

    /// Waits until this node has stopped a link that was deleted at `revision`, or `limit` has
    /// passed (C-16).
    pub async fn gone(&self, link: &str, revision: u64, limit: Duration) {
        let stopped = || {
            let state = self.registry.get(link);
            // It may have been created anew.
            state.is_none_or(|state| state.applied.load(Ordering::Acquire) >= revision)
        };
        let wait = async {
            while !stopped() {
                tokio::time::sleep(SETTLE_PERIOD).await;
            }
        };
        // It will stop as soon as its actors have the time.
        let _ = tokio::time::timeout(limit, wait).await;
    }

    /// What is not as it should be although the link may work: who may speak for the remote is not
    /// fixed (A-7; with who does here), the buffer overflows, the clocks differ (O-6), what the remote says
    /// is refused.
    #[must_use]
    pub fn warnings(&self, link: &str) -> Vec<Warning> {
        let Some(state) = self.registry.get(link) else { return Vec::new() };
        let (enabled, bound) = {
            let entry = state.entry.read();
            (entry.config.enable, !entry.config.inbound.is_empty())
        };
        let mut found = Vec::new();
        if !enabled {
            return found;
        }
        let holder = state.speakers.lock().holder().cloned();
        if let Some(speaker) = holder.filter(|_| !bound) {
            let who = speaker.principal.to_string();
            let reason = Reason::with_detail(ReasonWord::PeerNotBound, &who);
            found.push(Warning { reason, speaker: Some(speaker) });
        }
        if state.status.overflows() {
            found.push(Warning { reason: ReasonWord::BufferFull.into(), speaker: None });
        }
        if let Some(skew) = state.skew.lock().skew_ms(Instant::now()) {
            let side = if skew > 0 { "behind" } else { "ahead of" };
            let seconds = skew.unsigned_abs() as f64 / 1e3;
            let detail = format!("the remote's is about {seconds:.1} s {side} ours");
            let reason = Reason::with_detail(ReasonWord::ClockSkew, &detail);
            found.push(Warning { reason, speaker: None });
        }
        found.extend(state.warnings.lock().all().map(|reason| Warning { reason, speaker: None }));
        let used_up = state.used_up_volume().map(|volume| cap::used_up(&volume));
        found.extend(
            used_up
                .into_iter()
                .chain(state.refused())
                .map(|reason| Warning { reason, speaker: None }),
        );
        found
    }

    /// Silence after which an actor of a remote expires while its siblings speak.
    #[must_use]
    pub const fn actor_ttl(&self) -> Duration {
        self.actor_ttl
    }

    /// Whether the TLS files of a link can be used on this node (C-10).
    ///
    /// # Errors
    /// What is wrong with which file.
    pub fn check_tls(config: &LinkConfig) -> Result<(), Reason> {
        client::check_tls(&config.ssl)
    }

    /// What a link does on this node.
    #[must_use]
    pub fn status(&self, link: &str) -> Option<(LinkEntry, Arc<Status>, BufferStats)> {
        let state = self.registry.get(link)?;
        let mut buffer = state.buffer_stats().unwrap_or_default();
        buffer.add(&state.status.dropped());

        let entry = state.entry.read().clone();
        Some((entry, state.status.clone(), buffer))
    }

    /// What the classes of a link hold and have sent on this node, and the volume of its cap.
    #[must_use]
    pub fn budget(&self, link: &str) -> (Vec<ClassMetrics>, Option<VolumeMetrics>) {
        let Some(state) = self.registry.get(link) else { return Default::default() };
        let (meter, volume) = (state.status.server().meter.clone(), *state.volume.lock());
        let classes = state.class_metrics().into_iter().map(|class| meter.complete(class));
        let metrics = |it: Volume| VolumeMetrics {
            limit: it.limit,
            used: it.used,
            resets_at_ms: it.resets_at_s * 1_000,
        };
        (classes.collect(), volume.map(metrics))
    }

    /// Messages handed to all links, and those that came over them, since start or reset.
    #[must_use]
    pub fn totals(&self) -> (u64, u64) {
        let count = |counter: &std::sync::atomic::AtomicU64| {
            counter.load(std::sync::atomic::Ordering::Relaxed)
        };
        self.registry.all().iter().fold((0, 0), |(matched, received), link| {
            let status = &link.status;
            (matched + count(&status.matched), received + count(&status.inbound.received))
        })
    }

    /// Tries a configuration step by step, for ten seconds and a few round trips, and leaves nothing behind but an
    /// actor without routes that the remote forgets after its TTL.
    pub async fn probe(&self, config: Arc<LinkConfig>) -> ProbeReport {
        let asked = self.reconciler.send(reconciler::Probe(config)).await;
        asked.unwrap_or_else(|_| ProbeReport::stopped())
    }

    /// No client publishes any more: closes the files of the buffers. May take as long as the disk does.
    pub fn close_buffers(&self) {
        for state in self.registry.all() {
            if let Some(buffer) = state.buffer.read().clone() {
                buffer.lock().finish();
            }
        }
    }

    /// Closes all connections to remotes, and stores the counts of their volumes.
    pub async fn stop(&self) {
        let _ = self.reconciler.send(StopAll).await;
        let links = self.registry.all();
        let storing = links.iter().map(|state| cap::store_count(&self.common, state));
        // Without a quorum, the last thousandth of a volume is forgotten, as after a crash.
        let _ = tokio::time::timeout(STORE_LIMIT, futures_util::future::join_all(storing)).await;
    }
}

/// The thread of the link actors. It ends the process when their reconciler is gone: nothing would
/// follow the list of links any more.
fn start_actors(common: Common) -> std::io::Result<Addr<Reconciler>> {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::Builder::new().name("links-0".into()).spawn(move || {
        let critical = Critical("the thread of the links");
        actix::System::new().block_on(async move {
            let reconciler = Reconciler::new(common).start();
            let _ = sender.send(reconciler.clone());
            while reconciler.connected() {
                tokio::time::sleep(LIFE_PERIOD).await;
            }
            critical.end("has lost its reconciler");
        });
    })?;
    receiver
        .recv()
        .map_err(|_| std::io::Error::other("the thread of the link actors died at its start"))
}
