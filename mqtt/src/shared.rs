//! What all threads of the broker share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use spanmq_clock::Instant;
use spanmq_session::{Limits, MessageId};
use spanmq_state::NodeId;
use spanmq_topic::TopicLimits;
use tokio::sync::watch;

use crate::carried::CarriedFrom;
use crate::clients::Clients;
pub(crate) use crate::clock::wall_ms;
use crate::complaints::Complaints;
use crate::config::BrokerConfig;
use crate::drain::Drain;
use crate::full::FullOfWorkers;
use crate::interest::InterestHub;
use crate::local_routes::NodeRoutes;
use crate::mail::{Mail, TicketAddress};
use crate::mailbox::Mailbox;
use crate::metrics::Metrics;
use crate::ports::Ports;
use crate::store::StoreHandle;
use crate::sys::SysTopics;
use crate::turns::Turns;
use crate::wills::WillsUnderWay;
use crate::worker::close::Close;
use crate::worker::handover::LeftBehind;

/// What all instances of the broker on one node have in common.
#[derive(Clone)]
pub(crate) struct NodeWide {
    metrics: Arc<Metrics>,
    interest: Arc<InterestHub>,
    drain: Arc<Drain>,
    sys: Arc<SysTopics>,
    connections: Arc<AtomicU64>,
    started: Instant,
}

impl NodeWide {
    pub(crate) fn new() -> Self {
        Self {
            metrics: Arc::default(),
            interest: Arc::default(),
            drain: Arc::default(),
            sys: Arc::default(),
            connections: Arc::new(AtomicU64::new(1)),
            started: Instant::now(),
        }
    }
}

pub(crate) struct Shared {
    /// This instance has no sessions, and carries new clients to that home.
    pub(crate) gateway_to: Option<NodeId>,
    /// Each connection's task holds a clone.
    pub(crate) open: Arc<()>,
    pub(crate) config: BrokerConfig,
    pub(crate) limits: Arc<Limits>,
    pub(crate) topic_limits: TopicLimits,
    pub(crate) ports: Ports,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) workers: Vec<Mailbox<Mail>>,
    pub(crate) routes: Arc<NodeRoutes>,
    pub(crate) interest: Arc<InterestHub>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) store: Option<StoreHandle>,
    pub(crate) turns: Turns,
    pub(crate) sys: Arc<SysTopics>,
    pub(crate) left_behind: LeftBehind<TicketAddress>,
    pub(crate) complaints: Complaints,
    pub(crate) drain: Arc<Drain>,
    pub(crate) carried_from: CarriedFrom,
    pub(crate) full: FullOfWorkers,
    pub(crate) wills: WillsUnderWay,
    pub(crate) started: Instant,
    /// Retained messages that were routed, and are not in the state yet.
    pub(crate) retained_under_way: AtomicU64,
    connections: Arc<AtomicU64>,
    stopping: watch::Sender<bool>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

impl Shared {
    pub(crate) fn new(
        config: BrokerConfig,
        limits: Arc<Limits>,
        ports: Ports,
        workers: Vec<Mailbox<Mail>>,
        store: Option<StoreHandle>,
        node: NodeWide,
        gateway_to: Option<NodeId>,
    ) -> Self {
        let NodeWide { metrics, interest, drain, sys, connections, started } = node;
        let turns = Turns::new(config.shared_strategy, ports.identity.node);
        let left_behind = LeftBehind::new(store.clone(), limits.overflow);
        let topic_limits = TopicLimits {
            bytes_max: usize::from(limits.topic_bytes_max),
            levels_max: usize::from(limits.topic_levels_max),
        };
        Self {
            config,
            limits,
            topic_limits,
            ports,
            gateway_to,
            open: Arc::default(),
            metrics,
            workers,
            routes: Arc::new(NodeRoutes::new()),
            interest,
            clients: Arc::new(Clients::new()),
            left_behind,
            store,
            turns,
            sys,
            complaints: Complaints::default(),
            drain,
            carried_from: CarriedFrom::default(),
            full: FullOfWorkers::default(),
            wills: WillsUnderWay::default(),
            started,
            retained_under_way: AtomicU64::new(0),
            connections,
            stopping: watch::Sender::new(false),
        }
    }

    /// A number for a connection, unique in this run of the node.
    pub(crate) fn next_connection(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Waits until the broker is told to stop.
    pub(crate) async fn stopped(&self) {
        // The sender is beside it.
        let _ = self.stopping.subscribe().wait_for(|stopping| *stopping).await;
    }

    /// Whether the journal has copies on other nodes, or is getting them.
    pub(crate) fn is_replicated(&self) -> bool {
        self.store.as_ref().is_some_and(StoreHandle::is_replicated)
    }

    /// Whether a replicated journal says that a session has had this QoS 2 message.
    pub(crate) fn has_received(&self, message: MessageId, client_id: &str) -> bool {
        self.store.as_ref().is_some_and(|store| store.has_received(message, client_id))
    }

    /// What a client is told if it may not stay. One that another node carries to a replicated home stays
    /// during a drain, until the whole home moves.
    pub(crate) fn farewell(&self, is_carried: bool) -> Option<Close> {
        if self.is_stopping() {
            return Some(Close::shutdown());
        }
        let stays = || is_carried && self.ports.peers.is_replicated(self.ports.identity.node);
        (self.drain.is_on() && !stays()).then(Close::elsewhere)
    }

    pub(crate) fn begin_stop(&self) {
        self.stopping.send_replace(true);
    }
}

/// Makes message ids for one thread: a random half, and a counter.
#[derive(Debug)]
pub(crate) struct MessageIds {
    prefix: [u8; 8],
    next: u64,
}

impl MessageIds {
    pub(crate) fn new() -> Self {
        Self { prefix: random_u64().to_be_bytes(), next: 0 }
    }

    pub(crate) fn next(&mut self) -> MessageId {
        self.next += 1;
        let mut id = [0; 16];
        let (high, low) = id.split_at_mut(8);
        high.copy_from_slice(&self.prefix);
        low.copy_from_slice(&self.next.to_be_bytes());
        MessageId(id)
    }
}

/// Random enough for ids and seeds: the standard hasher is keyed by the operating system.
pub(crate) fn random_u64() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(wall_ms())
}
