//! Sends messages to other homes, with one queue per home. The queue's state machine is in
//! `spanmq-forward`.

mod batch;
mod handle;
mod outbound;
mod queue;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_forward::{Limits, Overflow};
use spanmq_mqtt::FullQueues;
use spanmq_mqtt::metrics::Counter;
use spanmq_mqtt::ports::{BoxFuture, Done, Forward, Outcomes, Pipe};
use spanmq_queue::backlog::Backlog;
use spanmq_raft::RaftNode;
use spanmq_segment::{DiskSpace, SegmentError};
use spanmq_state::NodeId;
use spanmq_supervisor::Supervisor;
use tokio::sync::mpsc;

use self::batch::Batch;
use self::handle::{QueueHandle, Request};
use self::queue::PeerQueue;
use super::BrokerSlot;
use super::fail_points::duration_at;
use super::home_router::HomeRouter;
use super::relay::Relays;
use super::spool::{Opened, PeerSpool};

/// Maximum number of batches waiting for a peer's task. Each batch is one tick of one worker.
const BATCHES_WAITING_MAX: usize = 4_096;

/// The sending side of this node's wires to peers: message queues and client relays.
pub struct PeerPort {
    common: Arc<Common>,
    supervisor: Supervisor,
    queues: Mutex<HashMap<NodeId, Arc<QueueHandle>>>,
    relays: Relays,
}

/// State shared by all peer queues.
struct Common {
    raft: RaftNode,
    router: Arc<HomeRouter>,
    spools: PathBuf,
    fsync: bool,
    space: DiskSpace,
    limits: Limits,
    /// The current value of [`Parts::fixed_bytes`], or 0.
    fixed_bytes: AtomicUsize,
    refused: Arc<Counter>,
    broker: BrokerSlot,
    /// The peers whose outbound queue on this node is full. Each comes with the sessions on that
    /// peer whose messages are being dropped.
    full: Mutex<BTreeMap<NodeId, FullQueues>>,
    /// The queues that have messages in their spool.
    backlogs: Mutex<BTreeMap<NodeId, Backlog>>,
    /// Spools left by the node's previous run, held here until their queues take them.
    opened: Mutex<HashMap<NodeId, Opened>>,
}

impl Common {
    fn fixed_bytes(&self) -> Option<usize> {
        Some(self.fixed_bytes.load(Ordering::Relaxed)).filter(|it| *it > 0)
    }
}

/// The dependencies and settings of the peer queues.
pub struct Parts {
    pub raft: RaftNode,
    pub router: Arc<HomeRouter>,
    /// The broker, used to reroute messages. Empty until the broker has started.
    pub broker: BrokerSlot,
    pub supervisor: Supervisor,
    /// Whether spooled messages are synced to disk before they are acknowledged (`durability =
    /// local+fsync`).
    pub fsync: bool,
    /// The disk of the spools.
    pub space: DiskSpace,
    /// Size limit of one peer queue. Without it, a queue follows the node's room.
    pub fixed_bytes: Option<usize>,
    pub overflow: Overflow,
}

impl PeerPort {
    /// Creates the port, and immediately opens the existing spools in `data_dir/peers`.
    ///
    /// # Errors
    /// [`SegmentError`]: a spool cannot be read, and it may hold acknowledged messages.
    pub fn new(parts: Parts, data_dir: &Path) -> Result<Arc<Self>, SegmentError> {
        let Parts { raft, router, broker, supervisor, fsync, space, fixed_bytes, overflow } = parts;
        let spools = data_dir.join("peers");
        let mut opened = HashMap::new();
        let left = std::fs::read_dir(&spools).into_iter().flatten().flatten();
        for node in left.filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
            opened.insert(node, PeerSpool::open(spool_dir(&spools, node), fsync)?);
        }
        let left: Vec<NodeId> = opened.keys().copied().collect();
        let relays = Relays::new(router.clone(), supervisor.clone());
        let spool_delay = duration_at("peers::patience", Limits::default().spool_delay);
        let common = Common {
            raft,
            router,
            spools,
            fsync,
            space,
            limits: Limits { overflow, spool_delay, ..Limits::default() },
            fixed_bytes: AtomicUsize::new(fixed_bytes.unwrap_or(0)),
            refused: Arc::default(),
            broker,
            full: Mutex::default(),
            backlogs: Mutex::default(),
            opened: Mutex::new(opened),
        };
        let (common, queues) = (Arc::new(common), Mutex::new(HashMap::new()));
        let port = Arc::new(Self { common, supervisor, queues, relays });
        left.into_iter().for_each(|node| drop(port.queue(node)));
        Ok(port)
    }

    /// Passes the messages of one worker's tick to `home`. Refuses them if too many batches are
    /// already waiting for the task of its queue.
    pub fn forward(
        &self,
        home: NodeId,
        batch: Vec<Forward>,
        now: spanmq_clock::Instant,
        done: Done<Outcomes>,
    ) {
        self.queue(home).send(Batch::encode(batch, now, done));
    }

    /// Opens a pipe for one relayed client to the home `to`, waiting until a wire is available.
    pub fn relay(&self, to: NodeId, handshake: Bytes) -> BoxFuture<Option<Box<dyn Pipe>>> {
        Box::pin(self.relays.open_pipe(to, handshake))
    }

    /// Changes [`Parts::fixed_bytes`].
    pub fn set_fixed_bytes(&self, bytes: Option<usize>) {
        self.common.fixed_bytes.store(bytes.unwrap_or(0), Ordering::Relaxed);
    }

    /// Messages refused because a queue was full.
    pub fn refused(&self) -> u64 {
        self.common.refused.get()
    }

    /// Returns the peers whose outbound queue on this node is full. Each comes with the sessions on
    /// that peer whose messages are being dropped.
    pub fn full(&self) -> Vec<(NodeId, FullQueues)> {
        self.common.full.lock().iter().map(|(node, queues)| (*node, queues.clone())).collect()
    }

    /// The backlogs of the queues that have messages in their spool.
    pub fn backlogs(&self) -> Vec<Backlog> {
        self.common.backlogs.lock().values().cloned().collect()
    }

    /// Calls `done` once the queue of `home` is empty. Drops it if too many batches or such calls wait.
    pub fn when_drained(&self, home: NodeId, done: Done<()>) {
        let queue = self.queues.lock().get(&home).filter(|it| !it.has_ended()).cloned();
        match queue {
            Some(queue) => drop(queue.request(Request::WhenDrained(done))),
            None => done.answer(()),
        }
    }

    fn queue(&self, node: NodeId) -> Arc<QueueHandle> {
        let mut queues = self.queues.lock();
        if queues.get(&node).is_none_or(|handle| handle.has_ended()) {
            queues.retain(|_, handle| !handle.has_ended());
        }
        let queue = queues.entry(node).or_insert_with(|| {
            let (sender, batches) = mpsc::channel(BATCHES_WAITING_MAX);
            let (common, next) = (self.common.clone(), Arc::<AtomicU64>::default());
            let batches = Arc::new(tokio::sync::Mutex::new(batches));
            let files = Arc::<tokio::sync::Mutex<()>>::default();
            let handle = Arc::new(QueueHandle::new(sender, common.refused.clone()));
            let own = handle.clone();
            self.supervisor.spawn(format!("queue for node {node}"), move || {
                let (batches, next, files) = (batches.clone(), next.clone(), files.clone());
                PeerQueue::run(common.clone(), node, (own.clone(), batches), next, files)
            });
            handle
        });
        queue.clone()
    }
}

fn spool_dir(spools: &Path, node: NodeId) -> PathBuf {
    spools.join(node.to_string())
}
