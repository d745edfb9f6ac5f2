//! Sends messages to other nodes, with one queue per peer. The queue's state machine is in
//! `spanmq-forward`.

mod batch;
mod eviction;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_forward::{
    Command, Event, Frame, Item, Limits, Overflow, Process, Sender, Stats, Version, first_sequence,
};
use spanmq_mqtt::FullQueues;
use spanmq_mqtt::metrics::Counter;
use spanmq_mqtt::ports::{BUSY, BoxFuture, Done, Forward, Outcome, Outcomes, Pipe};
use spanmq_port::WireSession;
use spanmq_queue::Gather;
use spanmq_raft::RaftNode;
use spanmq_reason_code::ReasonCode;
use spanmq_segment::SegmentError;
use spanmq_state::NodeId;
use spanmq_supervisor::Supervisor;
use tokio::sync::{mpsc, oneshot};

use self::batch::{Batch, Entry, Waiting};
use super::fail_points::duration_at;
use super::home_router::{Channel, HomeRouter, Location};
use super::relay::Relays;
use super::spool::{Opened, PeerSpool};
use super::spool_work::{SpoolWork, Work, Written};
use super::{BrokerSlot, regroup};

/// Maximum number of batches waiting for a peer's task. Each batch is one tick of one worker.
const BATCHES_WAITING_MAX: usize = 4_096;
/// Maximum number of batches that a peer's task takes from its channel at once.
const BATCHES_AT_ONCE: usize = 64;
/// Capacity of the channel that reports spooled messages as reassigned to other shared group
/// members.
const CHOSEN_WAITING_MAX: usize = 256;
/// Interval at which a peer queue checks its timers.
const TICK: Duration = Duration::from_millis(100);

/// The sending side of this node's wires to peers: message queues and client relays.
pub struct PeerPort {
    common: Arc<Common>,
    supervisor: Supervisor,
    queues: Mutex<HashMap<NodeId, mpsc::Sender<Batch>>>,
    relays: Relays,
}

/// State shared by all peer queues.
struct Common {
    raft: RaftNode,
    router: Arc<HomeRouter>,
    spools: PathBuf,
    fsync: bool,
    limits: Limits,
    refused: Counter,
    broker: BrokerSlot,
    /// The peers whose outbound queue on this node is full. Each comes with the sessions on that
    /// peer whose messages are being dropped.
    full: Mutex<BTreeMap<NodeId, FullQueues>>,
    /// Spools left by the node's previous run, held here until their queues take them.
    opened: Mutex<HashMap<NodeId, Opened>>,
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
    /// Size limit of one peer queue, in bytes.
    pub bytes_max: usize,
    pub overflow: Overflow,
}

impl PeerPort {
    /// Creates the port, and immediately opens the existing spools in `data_dir/peers`.
    ///
    /// # Errors
    /// [`SegmentError`]: a spool cannot be read, and it may hold acknowledged messages.
    pub fn new(parts: Parts, data_dir: &Path) -> Result<Arc<Self>, SegmentError> {
        let Parts { raft, router, broker, supervisor, fsync, bytes_max, overflow } = parts;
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
            limits: Limits { bytes_max, overflow, spool_delay, ..Limits::default() },
            refused: Counter::default(),
            broker,
            full: Mutex::default(),
            opened: Mutex::new(opened),
        };
        let (common, queues) = (Arc::new(common), Mutex::new(HashMap::new()));
        let port = Arc::new(Self { common, supervisor, queues, relays });
        left.into_iter().for_each(|node| drop(port.queue(node)));
        Ok(port)
    }

    /// Passes one tick's messages to the task of the outbound queue for the home `node`. Refuses
    /// them if too many batches are already waiting for that task.
    pub fn forward(&self, node: NodeId, batch: Vec<Forward>, done: Done<Outcomes>) {
        let refused = self.queue(node).try_send(Batch::encode(batch, done));
        if let Err(refused) = refused {
            let batch = refused.into_inner();
            self.common.refused.add(batch.messages() as u64);
            batch.done.answer(Outcomes::All(Outcome::Refused(BUSY)));
        }
    }

    /// Opens a pipe for one relayed client to the home `to`, waiting until a wire is available.
    pub fn relay(&self, to: NodeId, handshake: Bytes) -> BoxFuture<Option<Box<dyn Pipe>>> {
        Box::pin(self.relays.open_pipe(to, handshake))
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

    fn queue(&self, node: NodeId) -> mpsc::Sender<Batch> {
        let mut queues = self.queues.lock();
        let queue = queues.entry(node).or_insert_with(|| {
            let (sender, batches) = mpsc::channel(BATCHES_WAITING_MAX);
            let (common, next) = (self.common.clone(), Arc::<AtomicU64>::default());
            let batches = Arc::new(tokio::sync::Mutex::new(batches));
            let files = Arc::<tokio::sync::Mutex<()>>::default();
            self.supervisor.spawn(format!("queue for node {node}"), move || {
                let (batches, next, files) = (batches.clone(), next.clone(), files.clone());
                PeerQueue::run(common.clone(), node, batches, next, files)
            });
            sender
        });
        queue.clone()
    }
}

/// The queue towards one peer, with its wire and its spool.
struct PeerQueue {
    common: Arc<Common>,
    node: NodeId,
    location: Location,
    machine: Sender<Waiting>,
    /// The next sequence number, kept outside the task so that it survives a restart of the queue.
    next: Arc<AtomicU64>,
    stream: u64,
    session: Option<WireSession>,
    /// The pending connection attempt to the peer, if any.
    opening: Option<oneshot::Receiver<WireSession>>,
    spool: SpoolWork,
    /// Channel for the sequence numbers of messages that were reassigned to other shared group
    /// members.
    chosen: (mpsc::Sender<Vec<u64>>, mpsc::Receiver<Vec<u64>>),
    /// Receives the result of the background job that selects which messages to evict from the full
    /// queue. `None` if no such job is running.
    choosing: Option<oneshot::Receiver<eviction::Choice>>,
    /// The queue's statistics when they were last added to the node's metrics.
    counted: Stats,
}

impl PeerQueue {
    async fn new(
        common: Arc<Common>,
        node: NodeId,
        next: Arc<AtomicU64>,
        files: Arc<tokio::sync::Mutex<()>>,
    ) -> Self {
        // Wait for the file lock, because a previous run of this task may still have the spool
        // open.
        let lock = files.lock_owned().await;
        let Opened { spool, stream, held } = open_spool(&common, node).await;
        let spool = SpoolWork::new(spool, lock);
        // Continue after the last sequence number that a previous run of this task used, because it
        // may be higher than any in the spool.
        let first = first_sequence(common.raft.incarnation()).max(next.load(Ordering::Acquire));
        let mut machine = Sender::new(common.limits, first);
        machine.restore(Instant::now(), held);
        let (session, opening) = (None, None);
        let chosen = mpsc::channel(CHOSEN_WAITING_MAX);
        let (choosing, counted) = (None, Stats::default());
        Self {
            location: common.router.location(node),
            common,
            node,
            machine,
            next,
            stream,
            session,
            opening,
            spool,
            chosen,
            choosing,
            counted,
        }
    }

    /// Runs the queue, starting from the content of its spool. If a previous run panicked, the
    /// messages that were only in memory have been reported to their publishers as refused.
    async fn run(
        common: Arc<Common>,
        node: NodeId,
        batches: Arc<tokio::sync::Mutex<mpsc::Receiver<Batch>>>,
        next: Arc<AtomicU64>,
        files: Arc<tokio::sync::Mutex<()>>,
    ) {
        let mut batches = batches.lock().await;
        let mut queue = Self::new(common, node, next, files).await;
        let mut registers = queue.common.router.watch_registers();
        queue.tick().await;
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut waiting = Vec::new();
        loop {
            tokio::select! {
                // Take no batches while messages are being chosen for eviction, or new ones could
                // push out messages that should be kept.
                count = batches.recv_many(&mut waiting, BATCHES_AT_ONCE),
                    if queue.choosing.is_none() =>
                {
                    if count == 0 {
                        return;
                    }
                    waiting.drain(..).for_each(|batch| queue.append(batch));
                    queue.next.store(queue.machine.next_sequence(), Ordering::Release);
                    let commands = queue.machine.flush(Instant::now());
                    queue.perform(commands).await;
                }
                written = queue.spool.done() => queue.spooled(written).await,
                ack = next_ack(&mut queue.session) => queue.acknowledged(ack).await,
                session = answer_to(&mut queue.opening) => queue.opened(session).await,
                choice = answer_to(&mut queue.choosing) => queue.evict(choice).await,
                Some(sequences) = queue.chosen.1.recv() => {
                    let commands = queue.machine.handle(Instant::now(), Event::Chosen(sequences));
                    queue.perform(commands).await;
                }
                _ = registers.changed() => queue.tick().await,
                _ = ticks.tick() => queue.tick().await,
            }
        }
    }

    fn append(&mut self, batch: Batch) {
        let now = Instant::now();
        #[cfg(feature = "testing")]
        fail::fail_point!("peers::queue");
        let (messages, Batch { entries, done }) = (batch.messages(), batch);
        let awaited = entries.iter().map(|entry| &entry.item).filter(|item| item.acknowledged);
        // The batch is answered once `parts` outcomes have arrived. Count one extra, supplied at
        // the end of this function, so that a batch of only unacknowledged messages is answered
        // too.
        let parts = awaited.map(Item::messages).sum::<usize>() + 1;
        let gather = Arc::new(Mutex::new(Gather::new(vec![Outcome::Held; messages], parts, done)));
        let waiting = |indexes| Waiting { gather: gather.clone(), indexes };
        let mut indexes = 0..0;
        for Entry { item, elsewhere, from_link } in entries {
            indexes = indexes.end..indexes.end + item.messages();
            let token = item.acknowledged.then(|| waiting(indexes.clone()));
            if item.message.is_empty() {
                let too_large = Outcome::Refused(ReasonCode::PACKET_TOO_LARGE);
                token.into_iter().for_each(|token| token.answer(too_large));
                continue;
            }
            let commands =
                self.machine.handle(now, Event::Append { item, token, elsewhere, from_link });
            // Execute only the commands that report a message's outcome, such as a refusal.
            // Appending yields no frames to send, and trimming the spool can wait.
            for command in commands {
                if let Command::Done(token, outcome) = command {
                    token.answer(outcome);
                }
            }
        }
        waiting(messages..messages + 1).answer(Outcome::Held);
    }

    async fn perform(&mut self, commands: Vec<Command<Waiting>>) {
        for command in commands {
            match command {
                Command::Send(items) => self.send(items).await,
                Command::Spool(items) => {
                    self.spool.add(Work::Append { stream: self.stream, items });
                }
                Command::Forget(upto) => self.spool.add(Work::Forget(upto)),
                Command::ChooseAgain(items) => {
                    let (broker, chosen) = (self.common.broker.clone(), self.chosen.0.clone());
                    tokio::spawn(regroup::choose_again(self.node, broker, items, chosen));
                }
                Command::ChooseEvictions(items) => self.choose(items),
                Command::Done(token, outcome) => token.answer(outcome),
            }
        }
    }

    async fn spooled(&mut self, written: Vec<Written>) {
        for Written { upto, is_kept } in written {
            let event = if is_kept { Event::Spooled(upto) } else { Event::SpoolFailed(upto) };
            let commands = self.machine.handle(Instant::now(), event);
            self.perform(commands).await;
        }
    }

    async fn send(&mut self, items: Vec<Item>) {
        let Some(session) = &self.session else { return };
        let last = items.last().map_or(0, |item| item.sequence);
        let frame = Frame::Items { stream: self.stream, items }.encode(self.machine.version());
        // Ignore a send error: the queue notices a closed wire when it reads acknowledgements, and
        // resends the items on the next wire.
        let _ = session.tx().send(last, frame.into()).await;
    }

    async fn acknowledged(&mut self, ack: Option<Bytes>) {
        let event = match ack.map(|body| Frame::decode(&body)) {
            Some(Ok((Frame::Answers { stream, outcomes }, _))) if stream == self.stream => {
                Event::Answers(outcomes)
            }
            Some(Ok(_)) => return,
            Some(Err(error)) => {
                tracing::warn!(%error, node = self.node, "a peer answered in a way we cannot read");
                return;
            }
            None => {
                self.session = None;
                Event::Down
            }
        };
        let commands = self.machine.handle(Instant::now(), event);
        self.perform(commands).await;
    }

    /// Connects to the peer in a separate task, so that the queue keeps running meanwhile.
    fn open(&mut self) {
        let (router, location) = (self.common.router.clone(), self.location);
        let (mut sender, opening) = oneshot::channel();
        self.opening = Some(opening);
        tokio::spawn(async move {
            let session = tokio::select! {
                session = router.dial(location, Channel::Messages) => session,
                () = sender.closed() => None,
            };
            // Ignore a send error, because the queue may have stopped while this task connected.
            let _ = session.map(|session| sender.send(session));
        });
    }

    async fn opened(&mut self, session: Option<WireSession>) {
        self.opening = None;
        let Some(session) = session else { return };
        let peer = session.peer();
        let process = peer.map(|it| Process { node: it.node_id.0, incarnation: it.incarnation });
        self.machine
            .set_version(peer.map_or(Version::Bursts, |it| Version::for_protocol(it.protocol)));
        self.session = Some(session);
        let now = Instant::now();
        let mut commands = self.machine.handle(now, Event::Reached(process));
        commands.extend(self.machine.handle(now, Event::Up));
        self.perform(commands).await;
    }

    async fn tick(&mut self) {
        self.machine.set_replicated(self.is_replicated());
        let location = self.common.router.location(self.node);
        if std::mem::replace(&mut self.location, location) != location {
            self.opening = None;
            self.acknowledged(None).await;
        }
        if self.session.is_none() && self.opening.is_none() {
            self.open();
        }
        let commands = self.machine.handle(Instant::now(), Event::Tick);
        self.perform(commands).await;
        self.count_losses();
        if self.session.is_none() && self.machine.stats().waiting > 0 && self.is_removed() {
            let commands = self.machine.abandon();
            self.perform(commands).await;
        }
    }

    /// Whether the destination home has replicated persistent sessions, whose messages must reach
    /// more than one disk.
    fn is_replicated(&self) -> bool {
        let state = self.common.raft.state();
        let is_replicated = state.cluster().home(self.node).is_some_and(|it| it.is_replicated());
        is_replicated && state.sessions().persistent_in(self.node) > 0
    }

    /// Whether the peer and its home have been permanently removed from the cluster.
    fn is_removed(&self) -> bool {
        let state = self.common.raft.state();
        let cluster = state.cluster();
        cluster.members().len() > 0
            && cluster.member(self.node).is_none()
            && cluster.home(self.node).is_none()
    }
}

fn spool_dir(spools: &Path, node: NodeId) -> PathBuf {
    spools.join(node.to_string())
}

/// Returns the spool that was opened at node startup, or reopens it if the queue has restarted.
async fn open_spool(common: &Common, node: NodeId) -> Opened {
    if let Some(opened) = common.opened.lock().remove(&node) {
        return opened;
    }
    let (dir, fsync) = (spool_dir(&common.spools, node), common.fsync);
    let opening = tokio::task::spawn_blocking(move || {
        PeerSpool::open(dir.clone(), fsync)
            .unwrap_or_else(|error| PeerSpool::unread(dir, fsync, &error))
    });
    match opening.await {
        Ok(opened) => opened,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // Wait forever: opening the spool was cancelled because the node is shutting down.
        Err(_) => std::future::pending().await,
    }
}

async fn next_ack(session: &mut Option<WireSession>) -> Option<Bytes> {
    match session {
        Some(session) => session.ack().await.ok().map(|ack| ack.body),
        None => std::future::pending().await,
    }
}

async fn answer_to<T>(asked: &mut Option<oneshot::Receiver<T>>) -> Option<T> {
    match asked {
        Some(asked) => asked.await.ok(),
        None => std::future::pending().await,
    }
}
