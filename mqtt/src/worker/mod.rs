//! A worker: the connections and sessions that the node has on one thread.
//!
//! One tick of its loop parses all input that was read, routes it, and collects the output for
//! sockets, other workers, peers, links, the store and Raft. At the end of the tick,
//! [`Worker::flush`] sends one batch to each of them.
//!
//! [`Worker`] coordinates. Each home has a `partition` with its sessions. That and the types in
//! `ticket`, `outbox`, `local_homes`, `store_gate`, `groups` and `replay` own their state, take what
//! else they need as arguments, and return what the worker must do.

mod admission;
mod ask;
pub(crate) mod attach;
pub(crate) mod barrier;
pub(crate) mod bridge;
pub(crate) mod clients;
mod close;
pub(crate) mod close_reason;
mod compressed;
pub(crate) mod dating;
mod deliver;
mod denial_log;
pub(crate) mod denied;
pub(crate) mod directory;
mod disk_space;
pub(crate) mod event_order;
pub(crate) mod events;
pub(crate) mod external_authorization;
mod flush;
mod from_peer;
pub(crate) mod full_queues;
mod group_delivery;
mod groups;
pub(crate) mod handover;
pub(crate) mod home;
mod inherited_timers;
mod lease_wait;
mod link_control;
pub(crate) mod link_meter;
mod local_homes;
pub(crate) mod mail;
mod outbox;
pub(crate) mod output;
mod overflow;
mod pacing;
mod packets;
mod partition;
mod partitions;
mod peer_batch;
pub(crate) mod pings;
pub(crate) mod presence;
mod properties;
mod publish;
mod qos2_history;
mod queries;
mod queue_memory;
mod recovered;
mod redelivery;
mod relay;
mod reload;
mod replay;
mod retained;
mod retained_order;
mod retained_sync;
mod route_waits;
pub(crate) mod shared;
pub(crate) mod slot;
pub(crate) mod source;
mod store_gate;
mod subscribe;
pub(crate) mod sys_topics;
pub(crate) mod takeover;
mod tentative;
pub(crate) mod throttle;
mod ticket;
pub(crate) mod timers;
mod to_homes;
mod trace;
pub(crate) mod unlisted;
mod unsubscribe;
mod v3_refusal;
mod wills;

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use spanmq_clock::Instant;
use spanmq_session::{JournalOp, Limits, MatchedOptions, MessageId, Outgoing};
use spanmq_supervisor::Critical;

use self::groups::{Dispatches, HomeChooser};
use self::lease_wait::AwaitingLease;
use self::local_homes::LocalHomes;
use self::mail::{Mail, SlotKey};
use self::outbox::Outbox;
use self::partitions::Partitions;
use self::shared::Shared;
use self::ticket::Tickets;
use self::timers::Timers;
use crate::ids::MessageIds;
use crate::mailbox::Mailbox;
use crate::ports::{RoutesReader, Targets};

pub(crate) use ask::ask;
pub(crate) use attach::Attach;
pub(crate) use close_reason::{Close, CloseReason};
pub(crate) use partition::Partition;
pub(crate) use presence::Presence;
pub(crate) use queries::SubscriptionSearch;
pub(crate) use slot::Step;
pub(crate) use spanmq_queue::lane_of;

/// The state of one worker.
pub(crate) struct Worker {
    pub(crate) id: u16,
    pub(crate) shared: Arc<Shared>,
    /// A copy of the node's current limits.
    limits: Limits,
    pub(crate) homes: Partitions,
    local: LocalHomes,
    routes: Box<dyn RoutesReader>,
    tickets: Tickets,
    /// The open tickets of traced messages.
    traced_tickets: HashMap<u32, MessageId>,
    outbox: Outbox,
    queue_memory: queue_memory::QueueMemory,
    /// Picks the home that receives a message for a shared group.
    chooser: HomeChooser,
    /// Tries other homes if the chosen one does not accept the message.
    dispatches: Dispatches,
    dating: dating::Dating,
    awaiting_lease: VecDeque<AwaitingLease>,
    /// The value of `now` when the lease was last found to be held.
    leased_at: Option<Instant>,

    wills: slab::Slab<wills::PendingWill>,

    full: overflow::Full,
    lagging: pacing::Lagging,
    pub(crate) relayed: relay::Relayed,
    /// Total size of the uncommitted Raft commands of this worker's connections, for throttling.
    proposed: usize,
    timers: Timers,
    ids: MessageIds,
    flusher: Rc<Flusher>,
    /// The current time, cached for this tick.
    pub(crate) now: Instant,
    scratch: Scratch,
}

/// Buffers that are reused from tick to tick.
#[derive(Default)]
struct Scratch {
    /// Boxed, because every publish takes it out and puts it back.
    targets: Option<Box<Targets>>,
    matches: Vec<(u32, MatchedOptions)>,
    outgoing: Vec<Outgoing>,
    ops: Vec<JournalOp>,
    properties: Vec<u8>,
    packets: Vec<u8>,
    /// The cluster name in the last link control publish, cached to avoid an allocation.
    remote: Arc<str>,
}

/// Wakes the task that ends the tick. That task runs after all tasks that were ready before it.
#[derive(Default)]
pub(crate) struct Flusher {
    due: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Flusher {
    fn arm(&self) {
        // Wake the flush task and remove its waker. A flush that schedules another one then cannot
        // wake its own task, which would run it again before other tasks.
        if !self.due.replace(true)
            && let Some(waker) = self.waker.take()
        {
            waker.wake();
        }
    }

    async fn due(&self) {
        std::future::poll_fn(|cx| {
            if self.due.replace(false) {
                return Poll::Ready(());
            }
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

/// A worker shared among the tasks of its thread. Never hold a borrow across an await.
pub(crate) type WorkerCell = Rc<RefCell<Worker>>;

impl Worker {
    pub(crate) fn new(id: u16, shared: Arc<Shared>) -> WorkerCell {
        Rc::new(RefCell::new(Self {
            id,
            limits: shared.limits(),
            homes: Partitions::default(),
            local: LocalHomes::default(),
            routes: shared.ports.routes.reader(),
            tickets: Tickets::new(shared.limits().overflow),
            traced_tickets: HashMap::new(),
            outbox: Outbox::new(id, shared.workers.len()),
            queue_memory: queue_memory::QueueMemory::default(),
            chooser: HomeChooser::new(shared.balancers.clone()),
            dispatches: Dispatches::default(),
            dating: dating::Dating::default(),
            awaiting_lease: VecDeque::new(),
            leased_at: None,
            wills: slab::Slab::new(),
            full: overflow::Full::default(),
            lagging: pacing::Lagging::default(),
            relayed: relay::Relayed::default(),
            proposed: 0,
            timers: Timers::default(),
            ids: MessageIds::new(),
            flusher: Rc::default(),
            shared,
            now: Instant::now(),
            scratch: Scratch::default(),
        }))
    }

    pub(crate) fn mailbox(&self) -> &Mailbox<Mail> {
        &self.shared.workers[usize::from(self.id)]
    }

    /// Refreshes the cached time and makes sure that a flush is scheduled.
    pub(crate) fn begin(&mut self) {
        self.now = Instant::now();
        self.flusher.arm();
    }

    /// Passes the journal ops that a session has collected in the `scratch` buffer to the store.
    fn journal(&mut self, key: SlotKey) {
        if !self.scratch.ops.is_empty() {
            match self.homes.get_mut(key.home) {
                Some(it) => _ = it.store.journal(&mut it.slots, key, &mut self.scratch.ops),
                None => self.scratch.ops.clear(),
            }
        }
    }

    /// Runs `handle` for one session; a panic in it ends that session only (L11).
    pub(crate) fn guarded<R>(
        &mut self,
        key: SlotKey,
        handle: impl FnOnce(&mut Self) -> R,
    ) -> Option<R> {
        match catch_unwind(AssertUnwindSafe(|| handle(self))) {
            Ok(result) => Some(result),
            Err(_) => {
                self.shared.metrics.closed_panic.inc();
                let client_id = self.homes.slot(key).map(|slot| slot.client.client_id.clone());
                tracing::error!(?client_id, "a connection ended by a panic");
                // The session's state may be inconsistent, so discard it.
                let _ = catch_unwind(AssertUnwindSafe(|| self.end_after_panic(key)));
                None
            }
        }
    }

    /// Runs work that belongs to no particular session. A panic is caught and counted, and the
    /// worker continues (L11).
    fn catch_panic(&mut self, handle: impl FnOnce(&mut Self)) {
        if catch_unwind(AssertUnwindSafe(|| handle(self))).is_err() {
            self.shared.metrics.closed_panic.inc();
            tracing::error!(worker = self.id, "a panic was caught outside of any connection");
        }
    }

    fn on_mail(&mut self, mail: Mail) {
        match mail {
            // Do nothing: `run` handles this mail, because the worker must not be borrowed while
            // the task is spawned.
            Mail::Spawn(_) => {}
            Mail::Deliver(batch) => self.on_deliveries(batch),
            Mail::Answers(answers) => {
                for (ticket, outcome) in answers {
                    self.release(ticket, outcome);
                }
            }
            Mail::Publish { home, messages, done } => self.publish_batch(home, messages, done),
            Mail::FromPeer { home, batch, done, unrouted } => {
                self.on_peer_batch(home, batch, done);
                self.outbox.unrouted.push(unrouted);
            }
            Mail::DeliverAlone { home, message, done } => self.deliver_alone(home, &message, done),
            Mail::External { tickets, outcomes } => self.on_external(&tickets, outcomes.as_ref()),
            Mail::Verdicts { connection, key, flows, verdicts } => {
                self.guarded(key, |worker| worker.on_verdicts(key, connection, flows, verdicts));
            }
            Mail::Routes { home, batch, outcome } => self.on_routes(home, batch, outcome),
            Mail::Stored(home, stored) => self.on_stored(home, stored),
            Mail::Task(task) => task(self),
        }
    }
}

/// Runs a worker until its thread ends.
pub(crate) async fn run(worker: WorkerCell) {
    let flusher = worker.borrow().flusher.clone();
    tokio::task::spawn_local(Critical::of(
        "a worker's flush task",
        flush_ticks(worker.clone(), flusher),
    ));
    tokio::task::spawn_local(Critical::of("a worker's timer task", timers::run(worker.clone())));
    read_mail(worker).await;
}

async fn read_mail(worker: WorkerCell) {
    let mailbox = worker.borrow().mailbox().clone();
    let (_reading, mut mail) = (mailbox.reader(), Vec::new());
    loop {
        mailbox.arrived().await;
        mailbox.take(&mut mail);
        worker.borrow_mut().begin();
        for mail in mail.drain(..) {
            match mail {
                Mail::Spawn(spawn) => spawn(worker.clone()),
                mail => worker.borrow_mut().catch_panic(|worker| worker.on_mail(mail)),
            }
        }
    }
}

async fn flush_ticks(worker: WorkerCell, flusher: Rc<Flusher>) {
    loop {
        flusher.due().await;
        worker.borrow_mut().catch_panic(Worker::flush);
        // Let the socket and mailbox tasks run if a session has more to send, because that session
        // starts the next tick at once.
        if worker.borrow().outbox.has_dirty() {
            tokio::task::yield_now().await;
        }
    }
}
