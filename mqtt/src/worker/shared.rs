//! The state that all workers and homes of a node share.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use spanmq_clock::{Instant, Stopwatch};
use spanmq_reason_code::ReasonCode;
use spanmq_session::{Limits, Message, Properties};
use spanmq_topic::TopicFilter;
use tokio::sync::{Semaphore, watch};

use super::close_reason::Close;
use super::full_queues::FullQueuesByWorker;
use super::mail::{HomeKey, Mail};
use super::source::Source;
use super::sys_topics::SysTopics;
use crate::admission::{Admission, HomeWaits};
use crate::config::{BrokerConfig, Durability};
use crate::control_characters::Senders;
use crate::log_limit::LogLimit;
use crate::losses::Losses;
use crate::mailbox::Mailbox;
use crate::metrics::Metrics;
use crate::net::relay_handshake::RemoteListeners;
use crate::passes::Passes;
use crate::ports::{BUSY, Done, Outcome, Outcomes, Ports, Retained};
use crate::reconnects::Reconnects;
use crate::routing::balancers::GroupBalancers;
use crate::routing::interest::InterestHub;

/// Maximum number of concurrent session claims that carry a large will.
const LARGE_WILLS_MAX: usize = 16;

pub(crate) struct Shared {
    /// Counts open connections through its reference count: each connection's task holds a clone.
    pub(crate) open: Arc<()>,
    /// The configuration at the start of the node. Its listeners and limits may be outdated.
    pub(crate) config: BrokerConfig,
    /// The current session limits, which a reload changes.
    limits: RwLock<Limits>,
    pub(crate) ports: Ports,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) workers: Vec<Mailbox<Mail>>,
    pub(crate) interest: Arc<InterestHub>,
    /// The balancers that choose among the homes with members of a shared group.
    pub(crate) balancers: Arc<GroupBalancers>,
    pub(crate) sys: Mutex<SysTopics>,
    pub(crate) log_limit: LogLimit,
    /// Each login of a fleet may have an unverified username, which must not crowd out the refusals.
    pub(crate) unverified_log_limit: LogLimit,
    pub(crate) drain: Arc<Drain>,
    /// Set while the node has stepped aside, and serves no clients.
    pub(crate) is_aside: AtomicBool,
    /// Times the intervals between the periodic checks of each worker.
    pub(crate) checks: Stopwatch,
    pub(crate) admission: Arc<Admission>,
    pub(crate) home_waits: HomeWaits,
    pub(crate) remote_listeners: RemoteListeners,
    pub(crate) losses: Losses,
    pub(crate) full: FullQueuesByWorker,
    pub(crate) control_characters: Mutex<Senders>,
    pub(crate) left_behind: Mutex<Vec<spanmq_session::absent::Pattern>>,
    pub(crate) passes: Arc<Passes>,
    pub(crate) started: Instant,
    pub(crate) reconnects: Mutex<Reconnects>,
    /// Limits concurrent claims with a large will, so that they cannot fill Raft's proposal queue.
    pub(crate) large_wills: Semaphore,
    /// Number of retained messages that were routed but are not yet in the replicated state.
    pub(crate) retained_in_flight: AtomicU64,
    connections: AtomicU64,
    /// The indexes of [`HomeKey`] that are in use, and the last generation.
    home_keys: Mutex<(slab::Slab<()>, u16)>,
    /// Begins when the node accepts no more connections. Its homes serve their clients until they move.
    pub(crate) stop: Stop,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

impl Shared {
    pub(crate) fn new(config: BrokerConfig, ports: Ports, workers: usize) -> Self {
        let metrics = Arc::<Metrics>::default();
        Self {
            open: Arc::default(),
            limits: RwLock::new(config.limits.clone()),
            workers: (0..workers).map(|_| Mailbox::new()).collect(),
            interest: Arc::default(),
            balancers: Arc::new(GroupBalancers::new(config.shared_strategy, ports.identity.node)),
            sys: Mutex::new(SysTopics::new(ports.identity.name.clone())),
            log_limit: LogLimit::default(),
            unverified_log_limit: LogLimit::default(),
            drain: Arc::default(),
            is_aside: AtomicBool::new(false),
            checks: Stopwatch::default(),
            admission: Arc::new(Admission::new(metrics.clone())),
            metrics,
            home_waits: HomeWaits::default(),
            remote_listeners: RemoteListeners::default(),
            losses: Losses::new(workers),
            full: FullQueuesByWorker::default(),
            control_characters: Mutex::default(),
            left_behind: Mutex::default(),
            passes: Arc::default(),
            started: Instant::now(),
            reconnects: Mutex::default(),
            large_wills: Semaphore::new(LARGE_WILLS_MAX),
            retained_in_flight: AtomicU64::new(0),
            connections: AtomicU64::new(1),
            home_keys: Mutex::default(),
            stop: Stop::default(),
            config,
            ports,
        }
    }

    /// The current session limits. With `durability = memory`, queues do not spill to disk.
    pub(crate) fn limits(&self) -> Limits {
        let mut limits = self.limits.read().clone();
        if self.config.store.durability == Durability::Memory {
            limits.spill_messages_max = 0;
        }
        limits
    }

    pub(crate) fn reload_limits(&self, limits: &Limits) {
        self.limits.write().reload(limits);
    }

    pub(super) fn new_home_key(&self) -> HomeKey {
        let (indexes, generation) = &mut *self.home_keys.lock();
        *generation = generation.wrapping_add(1);
        let index = u16::try_from(indexes.insert(())).expect("fewer than 2^16 homes on a node");
        HomeKey { index, generation: *generation }
    }

    pub(super) fn free_home_key(&self, key: HomeKey) {
        self.home_keys.lock().0.remove(key.index.into());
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

    /// Names the client in the alarm about control characters.
    #[cold]
    pub(crate) fn note_control_character(&self, client_id: &Arc<str>) {
        self.control_characters.lock().note(Instant::now(), client_id);
    }

    /// Prepares the properties of a client's message or will: removes those that subscribers could
    /// not read, and sets the default expiry.
    pub(crate) fn admit_properties(&self, client_id: &Arc<str>, properties: &mut Properties) {
        let rules = &self.config.rules;
        if let Err((property, _)) = properties.check(rules.charset) {
            properties.remove_invalid(rules.charset);
            self.note_control_character(client_id);
            if let Some(suppressed) = self.log_limit.allow() {
                tracing::warn!(
                    ?client_id,
                    property,
                    suppressed,
                    "a property with a control character was removed from a message"
                );
            }
        }
        rules.apply_default_expiry(properties);
    }

    /// Allocates a connection number that is unique in this run of the node.
    pub(crate) fn next_connection(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed)
    }

    /// Publishes messages that no client has sent, on the worker of the source's lane.
    pub(crate) fn publish(
        &self,
        source: Source,
        messages: Vec<Arc<Message>>,
        done: Done<Outcomes>,
    ) {
        let (mailbox, bytes) =
            (self.worker(source.lane), messages.iter().map(|it| it.payload.len()).sum());
        if self.reserve(mailbox, messages.len(), bytes) {
            mailbox.send(Mail::Publish { home: source.home, messages, done });
        } else {
            done.answer(Outcomes::All(Outcome::Refused(BUSY)));
        }
    }

    /// The reason to disconnect a client, if `stop` has begun, or the node is draining or aside. During
    /// a drain, a client that another node relays here stays connected until its whole home moves.
    pub(crate) fn forced_close(&self, stop: &Stop, is_relayed: bool) -> Option<Close> {
        let drained = (self.drain.is_on() && !is_relayed).then(Close::elsewhere);
        stop.close().or(drained).or(self.is_aside().then(Close::moved))
    }

    pub(crate) fn is_aside(&self) -> bool {
        self.is_aside.load(Ordering::Acquire)
    }
}

/// Whether a node or a home has begun to stop, and how it disconnects its clients.
#[derive(Default)]
pub(crate) struct Stop(watch::Sender<Option<Close>>);

impl Stop {
    /// Returns how to disconnect the clients, which the first call decides.
    pub(crate) fn begin(&self, mut close: Close) -> Close {
        self.0.send_modify(|stopping| close = *stopping.get_or_insert(close));
        close
    }

    fn close(&self) -> Option<Close> {
        *self.0.borrow()
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.close().is_some()
    }

    pub(crate) async fn begun(&self) {
        // Ignore the result: waiting fails only if the sender is dropped, and `self` owns it.
        let _ = self.0.subscribe().wait_for(Option::is_some).await;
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

    /// Whether the drain with this sequence number has neither ended nor been replaced.
    pub(crate) fn is_current(&self, number: u64) -> bool {
        self.announced.load(Ordering::Acquire) == number
    }

    /// The Server Reference property to send with reason code `code`, if any.
    pub(crate) fn reference_for(&self, code: ReasonCode) -> Option<Arc<str>> {
        if code == ReasonCode::USE_ANOTHER_SERVER { self.reference.lock().clone() } else { None }
    }
}
