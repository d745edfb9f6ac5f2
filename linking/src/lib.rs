//! Link actors, the MQTT client to the remote cluster, buffers on disk.
//!
//! Executes the decisions of `linking/protocol`. Each link has a replication actor and `pool_size`
//! forwarders (`reconciler`). An MQTT link has one actor instead (`mqtt_link`), and an HTTP or
//! Kafka link only a pool (`sink`). All send through an `outlet`. Inbound messages are handled on the thread that read them
//! (`inbound`), and inbound routes by one task per connection (`upstream`). One thread appends to
//! all buffers (`store`). The Raft leader expires silent remote actors (`expiry`). The actors are
//! spread over the cores (`threads`).
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod alarms;
mod backlogs;
mod budget;
mod buffer;
mod cap;
mod certs;
mod client;
mod context;
mod control;
mod copies;
mod counterpart;
mod demand;
mod events;
mod expiry;
mod fetch;
mod fetch_state;
mod forwarder;
mod half_check;
mod handshake;
mod health;
mod heartbeats;
mod hub;
mod inbound;
mod inbound_counters;
mod incarnation;
mod latency;
mod log_limit;
mod marks;
mod mqtt_handle;
mod mqtt_link;
mod nodes;
mod order;
mod outlet;
mod pacing;
mod paths;
pub mod ports;
mod probe;
mod rates;
mod reconciler;
mod region;
mod region_state;
mod registry;
mod remote_half;
mod renewals;
mod replicator;
mod requests;
mod retained;
mod shutdown;
mod sink;
mod sources;
mod spec;
mod stand_ins;
mod status;
mod status_warnings;
mod store;
mod stuck;
mod subacks;
mod subscriptions;
mod threads;
mod timed_state;
mod timer;
mod top;
mod trace;
mod trace_steps;
mod upstream;
pub mod waiting;
mod warnings;

pub use budget::Reserved;
pub use buffer::{BufferProgress, BufferStats, CopiedBatch, Portion, StuckMessages};
pub use cap::InboundMeter;
pub use client::Stage;
pub use copies::BufferCopies;
pub use events::Event;
pub use fetch::{Asker, FetchQuery, Fetching};
pub use heartbeats::Heartbeat;
pub use hub::ReportedState;
pub use inbound::{ControlPublish, ControlReply, InboundClient, OnReplies};
pub use inbound_counters::InboundCounters;
pub use latency::RecentView;
pub use order::recovery::{FailureMarks, Recovered, Source, failover_marks, has_failed, has_marks};
pub use pacing::Pacer;
pub use probe::{PeerLimits, ProbeReport};
pub use region::WillAnswer;
pub use registry::{LinkEntry, Speaker};
pub use retained::digest_entries;
pub use spec::link_spec;
pub use status::{LatencyView, Status, StatusView};
pub use status_warnings::Warning;
pub use store::{Batch, Outbound};
pub use timed_state::TimedState;
pub use trace::{NotStarted, TRACE_REMOTES_MAX, TRACE_SECONDS_MAX, TRACES_MAX};

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::Addr;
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
use reconciler::{Configure, Heard, Reconciler};
use registry::Registry;
use store::Store;
use upstream::Upstream;

/// Polling interval while waiting for a link to start or stop.
const SETTLE_PERIOD: Duration = Duration::from_millis(20);
/// Interval for checking that the reconciler actor is still alive.
const LIVENESS_PERIOD: Duration = Duration::from_secs(1);

/// The node settings that linking needs at start.
#[derive(Debug, Clone)]
pub struct LinkingConfig {
    /// This cluster's name (`cluster.name`).
    pub cluster: Arc<str>,
    /// This node's name, as `NAME@HOST`.
    pub node: Arc<str>,
    /// The node's data folder; linking uses `links/` in it.
    pub data_dir: PathBuf,
    /// How often all routes are resent to remotes (`links.resync_interval`); `None` means never.
    pub resync_interval: Option<Duration>,
    /// Every append to a buffer is synced (`durability = local-fsync`).
    pub fsync: bool,
    /// The node's memory limit.
    pub memory_bytes: u64,
    /// The disk of the buffers.
    pub space: spanmq_segment::DiskSpace,
    /// This node's ID in the cluster, which is included in its alarms.
    pub node_id: u64,
    /// When the routes of a silent remote actor expire, and how often the leader checks for that.
    pub expiry: ExpirySettings,
    /// This cluster's ID in the list of hops that a forwarded message carries for loop detection.
    pub signature: Arc<str>,
    /// `mqtt.max_packet_size`. Larger messages from a remote are dropped.
    pub packet_bytes_max: usize,
    /// Time until a disconnected site raises an alarm (`links.site_absent_after`); zero = never.
    pub site_absent_after: Duration,
    /// How long messages wait for another node's backlog that does not move (`cluster.lost_after`).
    pub lost_after: Duration,
}

/// The handle to the linking subsystem of this node.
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
    /// Limits the threads that read the store for other clusters' fetches.
    fetch_turns: Arc<tokio::sync::Semaphore>,
    relayed: fetch::relayed::Relayed,
}

impl Linking {
    /// Starts the linking threads. `runtime` runs inbound connection tasks and actor expiry.
    ///
    /// # Errors
    /// A thread or a folder cannot be created.
    pub fn start(
        config: &LinkingConfig,
        ports: Ports,
        runtime: tokio::runtime::Handle,
    ) -> std::io::Result<Self> {
        let links = config.data_dir.join("links");
        std::fs::create_dir_all(&links)?;
        let (signature, space) = (config.signature.clone(), config.space.clone());
        let registry = Arc::new(Registry::new(signature, space, config.memory_bytes));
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
            packet_bytes_max: Arc::new(config.packet_bytes_max.into()),
            incarnations: Arc::new(Incarnations::open(links.join("incarnations"))),
        };
        let expiry_watch = ExpiryWatch::new(config.expiry, ports.clone());
        let (watch, supervisor) = (expiry_watch.clone(), Supervisor::new(runtime.clone()));
        supervisor.spawn("watch over remote actors", move || watch.clone().run());
        let (hub, absent_after) = (Hub::start(&common, &supervisor), config.site_absent_after);
        let parts = (common.clone(), hub.clone());
        supervisor.spawn("alarms of links", move || {
            alarms::run(parts.0.clone(), parts.1.clone(), absent_after)
        });
        let own = common.clone();
        supervisor.spawn("stand-ins of links", move || stand_ins::run(own.clone()));
        order::start(&common, config.lost_after, &supervisor);
        trace::start(&common, &supervisor);
        let reconciler = start_actors(common.clone())?;
        let (own, actor) = (common.clone(), reconciler.clone());
        supervisor.spawn("checkups of links", move || health::run(own.clone(), actor.clone()));
        let (heartbeats, actor_ttl) = (Arc::new(Heartbeats::default()), config.expiry.ttl);
        Ok(Self {
            common,
            hub,
            upstream: Upstream::new(
                config.cluster.clone(),
                config.node_id,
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
            actor_ttl,
            fetch_turns: tokio::sync::Semaphore::new(2).into(),
            relayed: Default::default(),
        })
    }

    /// Applies the complete replicated list of links. Call it whenever the list changes.
    pub fn configure(&self, links: Vec<LinkEntry>) {
        self.reconciler.do_send(Configure(links));
    }

    /// Changes `mqtt.max_packet_size` for the connections that links open or accept from now on.
    pub fn set_packet_bytes_max(&self, bytes: usize) {
        self.common.packet_bytes_max.store(bytes, Ordering::Relaxed);
        self.upstream.allow_packets_of(bytes);
    }

    /// Applies the first list of links, and waits until each buffer has opened or failed to open.
    pub async fn begin(&self, links: Vec<LinkEntry>) {
        // Wait for the buffers only if the send succeeds; it fails when the node is stopping.
        if self.reconciler.send(Configure(links)).await.is_ok() {
            while self.registry.all().iter().any(|state| state.is_opening()) {
                tokio::time::sleep(SETTLE_PERIOD).await;
            }
        }
    }

    /// Reports that `remote` has completed a handshake with this cluster. If it has been refusing
    /// our handshake, our link retries immediately, since the remote has probably just created its
    /// link.
    pub fn remote_spoke(&self, remote: Arc<str>) {
        self.reconciler.do_send(Heard(remote));
    }

    /// Appends messages to the buffers of their links; never waits for a remote or a disk.
    pub fn append(&self, messages: usize, batch: Batch, done: ports::OnOutcomes) {
        self.store.append(messages, batch, done);
    }

    /// Handles a batch of intercepted `$LINK/` publishes from one connection, in order.
    pub fn receive(&self, client: &InboundClient, batch: Vec<ControlPublish>, done: OnReplies) {
        self.upstream.receive(client, batch, done);
    }

    /// Returns a future that yields true once the remotes know these subscriptions, or false after
    /// a second. `None` if no online link's or on-demand site's topics overlap any of them.
    /// `session` is the client ID
    /// if they belong to a persistent session.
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
            self.hub.coverage.hold(subscription.filter(), local, &mut suback);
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

    /// The progress of a link's retained sync, if this node runs it.
    #[must_use]
    pub fn retained_sync(&self, link: &str) -> Option<SyncReport> {
        self.registry.get(link)?.warnings.lock().retained_sync
    }

    /// Releases the state of an inbound connection that has closed.
    pub fn closed(&self, connection: u64) {
        self.upstream.closed(connection);
        self.hub.closed(connection);
    }

    /// Takes the remote actors' activity since the last call, to be sent to the leader every few
    /// seconds (W-28).
    #[must_use]
    pub fn heartbeats(&self) -> Vec<Heartbeat> {
        self.heartbeats.take()
    }

    /// On the leader: processes the remote actor activity that a node has reported.
    pub fn heard(&self, heartbeats: Vec<Heartbeat>) {
        let commands = self.expiry_watch.heard(heartbeats);
        let expiry_watch = self.expiry_watch.clone();
        self.runtime.spawn(async move { expiry_watch.propose(commands).await });
    }

    /// Resets a link's counters and rates on this node. Returns false for an unknown link.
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

    /// Waits at most `limit` until this node has applied the link's configuration of `revision`
    /// and, if the link is enabled, each of its connections is up or has failed once (C-16).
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
        // Ignore a timeout, because the link's status tells the caller how far the link has got.
        let _ = tokio::time::timeout(limit, wait).await;
    }

    /// Waits at most `limit` until this node has stopped a link deleted at `revision` (C-16).
    pub async fn gone(&self, link: &str, revision: u64, limit: Duration) {
        let stopped = || {
            let state = self.registry.get(link);
            // A link that was recreated under the same name also means that the old one is gone.
            state.is_none_or(|state| state.applied.load(Ordering::Acquire) >= revision)
        };
        let wait = async {
            while !stopped() {
                tokio::time::sleep(SETTLE_PERIOD).await;
            }
        };
        // Ignore a timeout, because the link still stops as soon as its actors get to run.
        let _ = tokio::time::timeout(limit, wait).await;
    }

    /// How long a remote's actor may be silent before it expires, if its other actors are active.
    #[must_use]
    pub const fn actor_ttl(&self) -> Duration {
        self.actor_ttl
    }

    /// Whether the TLS files of a link can be used on this node (C-10).
    ///
    /// # Errors
    /// The reason names the unusable file and the problem.
    pub fn check_tls(config: &LinkConfig) -> Result<(), Reason> {
        client::check_tls(&config.ssl)
    }

    /// Returns a link's configuration, status and buffer statistics on this node.
    #[must_use]
    pub fn status(&self, link: &str) -> Option<(LinkEntry, Arc<Status>, BufferStats)> {
        let state = self.registry.get(link)?;
        let mut buffer = state.buffer_stats().unwrap_or_default();
        buffer.add(&state.status.dropped());

        let entry = state.entry.read().clone();
        Some((entry, state.status.clone(), buffer))
    }

    /// Returns a link's per-class metrics on this node, and the usage of its volume cap.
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

    /// Returns the messages queued for all links and received from them, since start or reset.
    #[must_use]
    pub fn totals(&self) -> (u64, u64) {
        let count = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        self.registry.all().iter().fold((0, 0), |(matched, received), link| {
            let status = &link.status;
            (matched + count(&status.matched), received + count(&status.inbound.received))
        })
    }

    /// Tests a link configuration by connecting to its remote, for at most ten seconds plus a few
    /// round trips. The remote keeps only a record of the handshake, without routes, which expires.
    pub async fn probe(&self, config: Arc<LinkConfig>) -> ProbeReport {
        let asked = self.reconciler.send(reconciler::Probe(config)).await;
        asked.unwrap_or_else(|_| ProbeReport::stopped())
    }

    /// Logs in at the cluster that has invited this one, with the `link` of its invitation. With a
    /// `token`, also makes that cluster create its half of the link.
    ///
    /// # Errors
    /// The reason why the login or the token was refused.
    pub async fn send_counterpart(
        &self,
        link: Arc<LinkConfig>,
        token: Option<String>,
    ) -> Result<(), Reason> {
        let sent = self.reconciler.send(reconciler::Counterpart(link, token)).await;
        sent.unwrap_or_else(|_| Err(ReasonWord::ConnectionLost.into()))
    }
}

/// Starts the first thread of the link actors. It ends the process if the reconciler dies, because
/// changes to the list of links would no longer be applied.
fn start_actors(common: Common) -> std::io::Result<Addr<Reconciler>> {
    let thread = threads::start(0)?;
    let (own, kept) = (thread.clone(), thread.clone());
    let reconciler = threads::start_actor(&thread, || Reconciler::new(common, own));
    let watched = reconciler.clone();
    let watch = async move {
        // The thread ends with its last handle, and the reconciler has all the others.
        let (_thread, critical) = (kept, Critical("the thread of the links"));
        while watched.connected() {
            tokio::time::sleep(LIVENESS_PERIOD).await;
        }
        critical.end("has lost its reconciler");
    };
    thread.run(|| drop(actix::spawn(watch)));
    Ok(reconciler)
}
