//! The task of the queue towards one home: carries out the commands of its state machine.

mod backlog;
mod eviction;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use spanmq_forward::{Command, Event, Frame, Item, Process, Sender, Stats, first_sequence};
use spanmq_mqtt::ports::Done;
use spanmq_port::WireSession;
use spanmq_queue::backlog::Filling;
use spanmq_queue::loss::{LossCounts, LossReason};
use spanmq_queue::room::Owner;
use spanmq_segment::SegmentError;
use spanmq_state::NodeId;
use spanmq_supervisor::ticker;
use tokio::sync::{mpsc, oneshot};

use super::batch::Waiting;
use super::handle::{QueueHandle, Request};
use super::outbound::Outbound;
use super::{Common, spool_dir};
use crate::home_router::{Channel, Location};
use crate::regroup;
use crate::spool::{Opened, PeerSpool};
use crate::spool_work::{SpoolWork, Work, Written};

/// Maximum number of batches that a peer's task takes from its channel at once.
const BATCHES_AT_ONCE: usize = 64;
/// Capacity of the channel that reports spooled messages as reassigned to other shared group
/// members.
const CHOSEN_WAITING_MAX: usize = 256;
/// Maximum number of waiting questions whether the queue has drained. Workers repeat them, so the
/// oldest is dropped.
const DRAINED_WAITING_MAX: usize = 128;
/// Interval at which a peer queue checks its timers.
const TICK: Duration = Duration::from_millis(100);
/// The same, while the queue is empty.
const IDLE_TICK: Duration = Duration::from_secs(2);
/// An empty queue keeps the short interval for this long after its last message. Only meanwhile may
/// workers send by themselves, because they do not wake the queue's task.
const IDLE_AFTER: Duration = Duration::from_millis(500);
/// How long a queue outlives its home, for the messages that were routed before the home ended.
const END_AFTER: Duration = Duration::from_secs(3);

/// The queue towards one peer, with its wire and its spool.
pub(super) struct PeerQueue {
    common: Arc<Common>,
    node: NodeId,
    location: Location,
    outbound: Arc<Outbound>,
    /// The next sequence number at the last tick, and the time of the last tick that found it changed.
    used: (u64, Option<Instant>),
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
    /// Receives the messages that are being read from the spool.
    loading: Option<oneshot::Receiver<Result<Vec<Item>, SegmentError>>>,
    /// Whether the last such read has failed. Consecutive failures are logged only once.
    is_unreadable: bool,
    /// When the queue last reported to the node's ledger.
    settled_at: Option<Instant>,
    /// The queue's statistics when they were last added to the node's metrics.
    counted: Stats,
    filling: Filling,
    /// The workers that wait for the queue to become empty, because its home is on this node.
    drained: VecDeque<Done<()>>,
    /// When the queue noticed that its home has ended.
    removed_at: Option<Instant>,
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
        let Opened { spool, stream } = open_spool(&common, node).await;
        // Continue after the last sequence number that a previous run of this task used, because it
        // may be higher than any in the spool.
        let first = first_sequence(common.raft.incarnation()).max(next.load(Ordering::Acquire));
        let mut machine = Sender::new(common.limits, first);
        machine.set_fixed_bytes(common.fixed_bytes());
        machine.observe_losses(eviction::trace_loss);
        machine.restore(Instant::now(), spool.sizes());
        let spool = SpoolWork::new(spool, common.space.clone(), lock);
        let (session, opening) = (None, None);
        let chosen = mpsc::channel(CHOSEN_WAITING_MAX);
        let (choosing, counted) = (None, Stats::default());
        Self {
            location: common.router.location(node),
            common,
            node,
            used: (machine.next_sequence(), None),
            outbound: Outbound::new(machine, stream, next),
            session,
            opening,
            spool,
            chosen,
            choosing,
            loading: None,
            is_unreadable: false,
            settled_at: None,
            counted,
            filling: Filling::default(),
            drained: VecDeque::new(),
            removed_at: None,
        }
    }

    /// Runs the queue until its home has ended, starting from the content of its spool. If a previous
    /// run panicked, the messages that were only in memory have been reported to their publishers as
    /// refused.
    pub(super) async fn run(
        common: Arc<Common>,
        node: NodeId,
        (handle, batches): (Arc<QueueHandle>, Arc<tokio::sync::Mutex<mpsc::Receiver<Request>>>),
        next: Arc<AtomicU64>,
        files: Arc<tokio::sync::Mutex<()>>,
    ) {
        let mut batches = batches.lock().await;
        let mut queue = Self::new(common, node, next, files.clone()).await;
        let router = queue.common.router.clone();
        let (mut registers, mut waiting) = (router.watch_registers(), Vec::new());
        queue.tick().await;
        let (mut ticks, mut idle_ticks) = (ticker(TICK), ticker(IDLE_TICK));
        loop {
            queue.outbound.machine().set_fixed_bytes(queue.common.fixed_bytes());
            queue.take(&mut waiting).await;
            let is_empty = queue.outbound.machine().stats().waiting == 0;
            if is_empty {
                queue.drained.drain(..).for_each(|done| done.answer(()));
            }
            if is_empty && queue.removed_at.is_some_and(|at| at.elapsed() >= END_AFTER) {
                return queue.end(&files).await;
            }
            let is_idle = is_empty && queue.may_idle();
            if let Some(session) = queue.session.as_ref().filter(|_| !is_idle) {
                queue.outbound.lend(session.tx());
                handle.open_wire(&queue.outbound, &batches);
            }
            tokio::select! {
                // Take no batches while messages are being chosen for eviction, or new ones could
                // push out messages that should be kept.
                count = batches.recv_many(&mut waiting, BATCHES_AT_ONCE),
                    if queue.choosing.is_none() =>
                {
                    if count == 0 {
                        return;
                    }
                }
                written = queue.spool.done() => queue.spooled(written).await,
                ack = next_ack(&mut queue.session) => queue.acknowledged(ack).await,
                session = answer_to(&mut queue.opening) => queue.opened(session).await,
                choice = answer_to(&mut queue.choosing) => queue.evict(choice).await,
                items = answer_to(&mut queue.loading) => queue.loaded(items).await,
                Some(sequences) = queue.chosen.1.recv() => queue.handle(Event::Chosen(sequences)).await,
                _ = registers.changed() => queue.tick().await,
                _ = if is_idle { idle_ticks.tick() } else { ticks.tick() } => queue.tick().await,
            }
        }
    }

    /// Whether an empty queue may check its timers rarely: it is not in use, and need not connect.
    fn may_idle(&self) -> bool {
        self.used.1.is_none_or(|at| at.elapsed() >= IDLE_AFTER)
            && (self.session.is_some() || self.opening.is_some() || self.removed_at.is_some())
    }

    /// Deletes the spool of a home that has ended.
    async fn end(self, files: &tokio::sync::Mutex<()>) {
        let dir = spool_dir(&self.common.spools, self.node);
        self.common.space.ledger().retain(|it| *it != Owner::Spool(self.node));
        drop(self);
        let _closed = files.lock().await;
        // Ignore an error: most queues have no folder, and a later run tries again.
        let _ = spanmq_host::spawn_blocking(|| std::fs::remove_dir_all(dir)).await;
    }

    async fn take(&mut self, requests: &mut Vec<Request>) {
        if requests.is_empty() {
            return;
        }
        for request in requests.drain(..) {
            match request {
                Request::Send(batch) => {
                    #[cfg(feature = "testing")]
                    fail::fail_point!("peers::queue");
                    self.outbound.append(batch);
                }
                Request::WhenDrained(done) => {
                    self.drained
                        .drain(..self.drained.len().saturating_sub(DRAINED_WAITING_MAX - 1));
                    self.drained.push_back(done);
                }
            }
        }
        let commands = self.outbound.machine().flush(Instant::now());
        self.perform(commands).await;
    }

    async fn handle(&mut self, event: Event<Waiting>) {
        let commands = self.outbound.machine().handle(Instant::now(), event);
        self.perform(commands).await;
    }

    async fn perform(&mut self, commands: Vec<Command<Waiting>>) {
        for command in commands {
            match command {
                Command::Send(items) => self.send(items).await,
                Command::Spool(items) => {
                    self.spool.add(Work::Append { stream: self.outbound.stream, items });
                }
                Command::Load(sequences) => {
                    self.loading = Some(self.spool.read(move |spool: &PeerSpool| {
                        let mut items = Vec::new();
                        spool.read(&sequences, |it| items.push(it)).map(|()| items)
                    }));
                }
                Command::Forget(upto) => self.spool.add(Work::Forget(upto)),
                Command::ChooseAgain(items) => {
                    let (broker, chosen) = (self.common.broker.clone(), self.chosen.0.clone());
                    tokio::spawn(regroup::choose_again(self.node, broker, items, chosen));
                }
                Command::ChooseEvictions(items, stored) => self.choose(items, stored),
                Command::Done(token, outcome) => token.answer(outcome),
            }
        }
    }

    async fn spooled(&mut self, written: Vec<Written>) {
        for Written { upto, is_kept } in written {
            let event = if is_kept { Event::Spooled(upto) } else { Event::SpoolFailed(upto) };
            self.handle(event).await;
        }
    }

    async fn loaded(&mut self, read: Option<Result<Vec<Item>, SegmentError>>) {
        self.loading = None;
        if let Some(Err(error)) = read.as_ref().filter(|_| !self.is_unreadable) {
            let error = error as &dyn std::error::Error;
            tracing::error!(error, "the spool of a peer cannot be read; its queue waits");
        }
        let items = read.and_then(Result::ok);
        self.is_unreadable = items.is_none();
        self.handle(Event::Loaded(items)).await;
        if !self.is_unreadable {
            self.abandon_if_removed().await;
        }
    }

    async fn abandon_if_removed(&mut self) {
        let is_removed = self.removed_at.is_some() && self.session.is_none();
        if is_removed && self.outbound.machine().stats().waiting > 0 {
            let commands = self.outbound.machine().abandon();
            self.perform(commands).await;
        }
    }

    async fn send(&mut self, items: Vec<Item>) {
        let Some(session) = &self.session else { return };
        let (last, frame, spans) = self.outbound.frame(items);
        // Ignore a send error: the queue notices a closed wire when it reads acknowledgements, and
        // resends the items on the next wire.
        let _ = session.tx().send_marked(last, (frame, &spans)).await;
    }

    async fn acknowledged(&mut self, ack: Option<Bytes>) {
        let event = match ack.map(|body| Frame::decode(&body)) {
            Some(Ok(Frame::Answers { stream, outcomes })) if stream == self.outbound.stream => {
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
        self.handle(event).await;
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
        let Some(mut session) = session else { return };
        let outbound = Arc::downgrade(&self.outbound);
        session.on_ack(move |ack| outbound.upgrade().is_some_and(|it| it.try_answer(&ack.body)));
        let peer = session.peer();
        let process = peer.map(|it| Process { node: it.node_id.0, incarnation: it.incarnation });
        self.session = Some(session);
        let now = Instant::now();
        let mut commands = self.outbound.machine().handle(now, Event::Reached(process));
        commands.extend(self.outbound.machine().handle(now, Event::Up));
        self.perform(commands).await;
    }

    async fn tick(&mut self) {
        let next = self.outbound.machine().next_sequence();
        if next != self.used.0 {
            self.used = (next, Some(Instant::now()));
        }
        self.outbound.machine().set_replicated(self.is_mirrored());
        let location = self.common.router.location(self.node);
        self.outbound
            .has_neighbours
            .store(self.common.router.homes_at(location) > 1, Ordering::Relaxed);
        if std::mem::replace(&mut self.location, location) != location {
            self.opening = None;
            self.acknowledged(None).await;
        }
        if self.session.is_none() && self.opening.is_none() {
            self.open();
        }
        let is_cut_off =
            self.session.is_none() && spanmq_raft::is_cut_off(&self.common.raft.status().members);
        self.outbound.machine().set_cut_off(is_cut_off);
        self.settle_surplus();
        self.handle(Event::Tick).await;
        self.count_losses();
        let is_removed = self.session.is_none() && self.is_removed();
        self.removed_at = is_removed.then(|| self.removed_at.unwrap_or_else(Instant::now));
        self.abandon_if_removed().await;
        self.report_backlog();
    }

    /// Whether the home has mirrors and persistent sessions, whose messages must therefore reach
    /// more than one disk.
    fn is_mirrored(&self) -> bool {
        let state = self.common.raft.state();
        state.cluster().home(self.node).is_some_and(|it| it.has_mirrors())
            && state.sessions().persistent_in(self.node) > 0
    }

    /// Whether the home has ended for good. Only a node with a lease can tell, because a lagging
    /// state may not know the home yet.
    fn is_removed(&self) -> bool {
        let raft = &self.common.raft;
        raft.lease_held() && {
            let state = raft.state();
            state.cluster().member(self.node).is_none() && state.cluster().home(self.node).is_none()
        }
    }
}

/// The pause after a read error in a spool.
const REOPEN_PAUSE: Duration = Duration::from_secs(2);

/// Returns the spool that was opened at node startup, or reopens it if the queue has restarted.
async fn open_spool(common: &Common, node: NodeId) -> Opened {
    if let Some(opened) = common.opened.lock().remove(&node) {
        return opened;
    }
    let (dir, fsync) = (spool_dir(&common.spools, node), common.fsync);
    loop {
        let opened_dir = dir.clone();
        match spanmq_host::blocking(move || PeerSpool::open(opened_dir, fsync)).await {
            Ok(opened) => return opened,
            Err(error) if error.is_damage() || error.is_no_space() => {
                // The number of its messages is unknown.
                let lost = LossCounts::of(LossReason::Damaged, 1);
                common
                    .broker
                    .get()
                    .inspect(|it| it.report_loss(backlog::holder(common, node), &lost));
                return PeerSpool::unread(dir, fsync, &error);
            }
            // An empty spool in its place would trim the messages that the files still have.
            Err(error) => {
                let error = &error as &dyn std::error::Error;
                tracing::error!(error, "the spool of a peer cannot be read; its queue waits");
            }
        }
        tokio::time::sleep(REOPEN_PAUSE).await;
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
