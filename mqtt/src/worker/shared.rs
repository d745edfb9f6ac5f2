//! The state shared by all workers of a broker instance.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{Limits, Message, MessageId};
use spanmq_state::Epoch;
use spanmq_topic::TopicFilter;
use tokio::sync::{Semaphore, watch};

use super::clients::Clients;
use super::close_reason::Close;
use super::event_order::PendingEvents;
use super::full_queues::FullQueuesByWorker;
use super::mail::Mail;
use super::sys_topics::SysTopics;
use crate::config::{BrokerConfig, Durability};
use crate::log_limit::LogLimit;
use crate::mailbox::{Mailbox, Recipient};
use crate::metrics::Metrics;
use crate::net::relay_handshake::RemoteListeners;
use crate::ports::{BUSY, Done, Identity, Outcome, Outcomes, Ports, Retained};
use crate::reconnects::Reconnects;
use crate::routing::balancers::GroupBalancers;
use crate::routing::interest::InterestHub;
use crate::routing::node_routes::NodeRoutes;
use crate::session_store::StoreHandle;

/// Maximum number of concurrent session claims that carry a large will.
const LARGE_WILLS_MAX: usize = 16;

/// The state shared by all broker instances on one node.
#[derive(Clone)]
pub(crate) struct NodeWide {
    /// The current session limits, which a reload changes.
    pub(crate) limits: Arc<RwLock<Limits>>,
    metrics: Arc<Metrics>,
    interest: Arc<InterestHub>,
    drain: Arc<Drain>,
    sys: Arc<Mutex<SysTopics>>,
    reconnects: Arc<Mutex<Reconnects>>,
    connections: Arc<AtomicU64>,
    retained_in_flight: Arc<AtomicU64>,
    home_balancers: Arc<GroupBalancers>,
    log_limit: Arc<LogLimit>,
    large_wills: Arc<Semaphore>,
    started: Instant,
}

impl NodeWide {
    pub(crate) fn new(config: &BrokerConfig, front: &Identity) -> Self {
        Self {
            limits: Arc::new(RwLock::new(config.limits.clone())),
            metrics: Arc::default(),
            interest: Arc::default(),
            drain: Arc::default(),
            sys: Arc::new(Mutex::new(SysTopics::new(front.name.clone()))),
            reconnects: Arc::default(),
            connections: Arc::new(AtomicU64::new(1)),
            retained_in_flight: Arc::default(),
            home_balancers: Arc::new(GroupBalancers::new(config.shared_strategy, front.node)),
            log_limit: Arc::default(),
            large_wills: Arc::new(Semaphore::new(LARGE_WILLS_MAX)),
            started: Instant::now(),
        }
    }
}

pub(crate) struct Shared {
    /// Counts open connections through its reference count: each connection's task holds a clone.
    pub(crate) open: Arc<()>,
    /// The configuration at the start of the node. Its listeners and limits may be outdated.
    pub(crate) config: BrokerConfig,
    limits: Arc<RwLock<Limits>>,
    pub(crate) ports: Ports,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) workers: Vec<Mailbox<Mail>>,
    pub(crate) routes: Arc<NodeRoutes>,
    pub(crate) interest: Arc<InterestHub>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) store: Option<StoreHandle>,
    pub(crate) balancers: Arc<GroupBalancers>,
    /// The balancers that choose among homes, for all publishers on this node.
    pub(crate) home_balancers: Arc<GroupBalancers>,
    pub(crate) sys: Arc<Mutex<SysTopics>>,
    pub(crate) log_limit: Arc<LogLimit>,
    pub(crate) drain: Arc<Drain>,
    pub(crate) remote_listeners: RemoteListeners,
    pub(crate) full: FullQueuesByWorker,
    pub(crate) wills: PendingWills,
    pub(crate) started: Instant,
    /// When this instance began to serve its home, in milliseconds on the session expiry clock.
    pub(crate) serves_since_ms: AtomicU64,
    pub(crate) reconnects: Arc<Mutex<Reconnects>>,
    /// Limits concurrent claims with a large will, so that they cannot fill Raft's proposal queue.
    pub(crate) large_wills: Arc<Semaphore>,
    /// Number of retained messages that were routed but are not yet in the replicated state.
    pub(crate) retained_in_flight: Arc<AtomicU64>,
    pub(crate) events: Arc<PendingEvents>,
    connections: Arc<AtomicU64>,
    /// How clients are disconnected, once the broker has begun to stop.
    stopping: watch::Sender<Option<Close>>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

impl Shared {
    pub(crate) fn new(
        config: BrokerConfig,
        ports: Ports,
        workers: Vec<Mailbox<Mail>>,
        store: Option<StoreHandle>,
        node: NodeWide,
    ) -> Self {
        let NodeWide { metrics, interest, drain, sys, reconnects, connections, started, .. } = node;
        let balancers = Arc::new(GroupBalancers::new(config.shared_strategy, ports.identity.node));
        Self {
            config,
            limits: node.limits,
            ports,
            open: Arc::default(),
            metrics,
            workers,
            routes: Arc::new(NodeRoutes::new(interest.clone())),
            interest,
            clients: Arc::new(Clients::new()),
            store,
            balancers,
            home_balancers: node.home_balancers,
            sys,
            log_limit: node.log_limit,
            drain,
            remote_listeners: RemoteListeners::default(),
            full: FullQueuesByWorker::default(),
            wills: PendingWills::default(),
            started,
            serves_since_ms: AtomicU64::new(0),
            reconnects,
            large_wills: node.large_wills,
            retained_in_flight: node.retained_in_flight,
            events: Arc::default(),
            connections,
            stopping: watch::Sender::new(None),
        }
    }

    /// The current session limits. With `durability = memory`, queues do not spill to disk.
    pub(crate) fn limits(&self) -> Limits {
        let packet_id_block = self.ports.identity.epoch.saturating_sub(1);
        let mut limits = Limits { packet_id_block, ..self.limits.read().clone() };
        if self.config.store.durability == Durability::Memory {
            limits.spill_messages_max = 0;
        }
        limits
    }

    /// The mailbox of the worker that keeps the order of `lane`.
    pub(crate) fn worker(&self, lane: u64) -> &Mailbox<Mail> {
        &self.workers[(lane % self.workers.len() as u64) as usize]
    }

    /// Reserves capacity in a worker's mailbox. If it is full, counts the rejected messages.
    pub(crate) fn reserve(&self, mailbox: &Mailbox<Mail>, messages: usize, bytes: usize) -> bool {
        let fits = mailbox.reserve(messages, bytes);
        if !fits {
            self.metrics.worker_inbox_full.add(messages as u64);
        }
        fits
    }

    /// Publishes messages that no client of this instance has sent.
    pub(crate) fn publish(&self, lane: u64, messages: Vec<Arc<Message>>, done: Done<Outcomes>) {
        let bytes = messages.iter().map(|message| message.payload.len()).sum();
        if self.reserve(self.worker(lane), messages.len(), bytes) {
            self.worker(lane).send(Mail::Publish { messages, done });
        } else {
            done.answer(Outcomes::All(Outcome::Refused(BUSY)));
        }
    }

    /// Returns a sender for each worker's mailbox, which converts values with `wrap`.
    pub(crate) fn recipients<T: 'static>(&self, wrap: fn(T) -> Mail) -> Vec<Recipient<T>> {
        self.workers.iter().map(|mailbox| mailbox.recipient(wrap)).collect()
    }

    /// The stored `$SYS` values for a new subscription by a client that is connected to `node`.
    pub(crate) fn sys_retained(
        &self,
        node: Option<&Arc<str>>,
        filter: &TopicFilter,
    ) -> VecDeque<Retained> {
        if filter.starts_with("$SYS/") {
            self.sys.lock().retained(node, filter)
        } else {
            VecDeque::new()
        }
    }

    /// Allocates a connection number that is unique in this run of the node.
    pub(crate) fn next_connection(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.borrow().is_some()
    }

    /// Waits until the broker begins to stop.
    pub(crate) async fn stopped(&self) {
        // Ignore the result: waiting fails only if the sender is dropped, and `self` owns it.
        let _ = self.stopping.subscribe().wait_for(Option::is_some).await;
    }

    /// Whether the journal shows that a session already received this QoS 2 message.
    pub(crate) fn has_received(&self, message: MessageId, client_id: &str) -> bool {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::resent-stored-again", |_| false);
        self.store.as_ref().is_some_and(|store| store.has_received(message, client_id))
    }

    /// The reason to disconnect a client, if the broker is stopping or draining. During a drain, a
    /// client that another node relays here stays connected until the whole home moves.
    pub(crate) fn forced_close(&self, is_relayed: bool) -> Option<Close> {
        self.stopping.borrow().or((self.drain.is_on() && !is_relayed).then(Close::elsewhere))
    }

    /// Returns how to disconnect the clients, which the first call decides.
    pub(crate) fn begin_stop(&self, mut close: Close) -> Close {
        self.stopping.send_modify(|stopping| close = *stopping.get_or_insert(close));
        close
    }
}

/// The state of a drain, which redirects clients to other servers.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    /// The sequence number of the node drain in progress, or 0 if there is none. It is set before
    /// clients are disconnected, so that load balancers can stop sending new ones first.
    pub(crate) announced: AtomicU64,
    pub(crate) count: AtomicU64,
    pub(crate) on: AtomicBool,
    /// Whether the drain has disconnected all affected clients.
    pub(crate) done: AtomicBool,
    pub(crate) reference: Mutex<Option<Arc<str>>>,
}

impl Drain {
    pub(crate) fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    /// The Server Reference property to send with reason code `code`, if any.
    pub(crate) fn reference_for(&self, code: ReasonCode) -> Option<Arc<str>> {
        if code == ReasonCode::USE_ANOTHER_SERVER { self.reference.lock().clone() } else { None }
    }
}

/// The wills being published, by client ID and connection epoch. An entry remains until the
/// directory has recorded the will as published.
#[derive(Debug, Default)]
pub(crate) struct PendingWills {
    pending: Mutex<HashSet<(Arc<str>, Epoch)>>,
    /// The directory may list a connection with a will that has ended or was never accepted.
    may_be_stale: AtomicBool,
}

impl PendingWills {
    pub(crate) fn begin(&self, client_id: Arc<str>, epoch: Epoch) {
        self.pending.lock().insert((client_id, epoch));
    }

    pub(crate) fn end(&self, client_id: Arc<str>, epoch: Epoch) {
        self.pending.lock().remove(&(client_id, epoch));
    }

    /// Counts the will of a connection that is being accepted, until the result is dropped.
    pub(crate) fn hold(&self, client_id: Arc<str>) -> HeldWill<'_> {
        self.begin(client_id.clone(), Epoch::MAX);
        HeldWill { wills: self, client_id, is_settled: false }
    }

    pub(crate) fn contains(&self, client_id: Arc<str>, epoch: Epoch) -> bool {
        self.pending.lock().contains(&(client_id, epoch))
    }

    pub(crate) fn note_stale(&self) {
        self.may_be_stale.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_stale(&self) -> bool {
        self.may_be_stale.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.lock().is_empty()
    }
}

/// The will of a connection that is being accepted.
pub(crate) struct HeldWill<'a> {
    wills: &'a PendingWills,
    client_id: Arc<str>,
    is_settled: bool,
}

impl HeldWill<'_> {
    /// Notes that the connection is accepted, or that the directory has refused its claim.
    pub(crate) fn settle(&mut self) {
        self.is_settled = true;
    }
}

impl Drop for HeldWill<'_> {
    fn drop(&mut self) {
        self.wills.end(self.client_id.clone(), Epoch::MAX);
        if !self.is_settled {
            self.wills.note_stale();
        }
    }
}
