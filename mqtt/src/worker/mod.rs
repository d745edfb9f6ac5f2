//! A worker: the connections and sessions that the node has on one thread.
//!
//! One tick of its loop parses all input that was read, routes it, and collects the output for
//! sockets, other workers, peers, links, the store and Raft. At the end of the tick,
//! [`Worker::flush`] sends one batch to each of them.
//!
//! [`Worker`] coordinates: it routes messages among homes, completes tickets, ends connections and ends
//! the tick. The work is done in three smaller scopes, which cannot call back:
//!
//! | scope | may use | where |
//! |---|---|---|
//! | one home's sessions on this worker | [`Partition`] | `partition`, `fan_out`, `members`, `recovered`, `queries` |
//! | one session | [`SlotCx`] | `handlers` |
//! | one kind of state | its arguments | `ticket`, `outbox`, `local_homes`, `store_gate`, `groups`, `replay` |

mod ask;
pub(crate) mod attach;
pub(crate) mod barrier;
pub(crate) mod bridge;
pub(crate) mod clients;
mod close;
pub(crate) mod close_reason;
mod compressed;
pub(crate) mod context;
pub(crate) mod dating;
mod denial_log;
pub(crate) mod denied;
pub(crate) mod directory;
mod disk_space;
pub(crate) mod event_order;
pub(crate) mod events;
pub(crate) mod external_authorization;
mod fan_out;
mod flush;
mod from_peer;
pub(crate) mod full_queues;
mod group_delivery;
mod groups;
pub(crate) mod handlers;
pub(crate) mod handover;
pub(crate) mod home;
mod housekeeping;
mod lease_wait;
mod local_homes;
pub(crate) mod mail;
mod members;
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
pub(crate) mod sys_topics;
pub(crate) mod takeover;
mod tentative;
pub(crate) mod throttle;
mod ticket;
pub(crate) mod timers;
mod to_homes;
mod trace;
pub(crate) mod unlisted;
mod v3_refusal;
mod wills;

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use spanmq_clock::Instant;
use spanmq_supervisor::Critical;

use self::context::{SlotCx, WorkerCx};
use self::groups::{Dispatches, HomeChooser};
use self::lease_wait::LeaseWait;
use self::local_homes::LocalHomes;
use self::mail::{HomeKey, Mail, SlotKey};
use self::partitions::Partitions;
use self::shared::Shared;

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
    pub(crate) cx: WorkerCx,
    pub(crate) homes: Partitions,
    local: LocalHomes,
    /// Picks the home that receives a message for a shared group.
    chooser: HomeChooser,
    /// Tries other homes if the chosen one does not accept the message.
    dispatches: Dispatches,
    lease_wait: LeaseWait,
    wills: slab::Slab<wills::PendingWill>,
    traced: trace::TracedTickets,
    /// Whether the last report of full queues contained any.
    has_reported_full: bool,
    pub(crate) relayed: relay::Relayed,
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
            homes: Partitions::default(),
            local: LocalHomes::default(),
            chooser: HomeChooser::new(shared.balancers.clone()),
            dispatches: Dispatches::default(),
            lease_wait: LeaseWait::default(),
            wills: slab::Slab::new(),
            traced: trace::TracedTickets::default(),
            has_reported_full: false,
            relayed: relay::Relayed::default(),
            cx: WorkerCx::new(id, shared),
        }))
    }

    /// Refreshes the cached time and makes sure that a flush is scheduled.
    pub(crate) fn begin(&mut self) {
        self.cx.now = Instant::now();
        self.cx.flusher.arm();
    }

    /// Borrows a session for its handlers.
    #[inline]
    fn at(&mut self, key: SlotKey) -> Option<SlotCx<'_>> {
        self.homes.get_mut(key.home)?.at(&mut self.cx, key)
    }

    /// Runs a handler for a session, unless its slot has ended.
    #[inline]
    pub(crate) fn handle<R>(
        &mut self,
        key: SlotKey,
        handler: impl FnOnce(&mut SlotCx<'_>) -> R,
    ) -> Option<R> {
        Some(handler(&mut self.at(key)?))
    }

    /// Like [`Self::handle`], and closes the connection if the handler asks for that.
    fn handle_or_close(
        &mut self,
        key: SlotKey,
        handler: impl FnOnce(&mut SlotCx<'_>) -> Result<(), Close>,
    ) {
        if let Some(Err(close)) = self.handle(key, handler) {
            self.close(key, close);
        }
    }

    /// Runs a step for the sessions of a home, unless it has ended.
    #[inline]
    fn in_home<R>(
        &mut self,
        home: HomeKey,
        step: impl FnOnce(&mut Partition, &mut WorkerCx) -> R,
    ) -> Option<R> {
        Some(step(self.homes.get_mut(home)?, &mut self.cx))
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
                self.cx.shared.metrics.closed_panic.inc();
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
            self.cx.shared.metrics.closed_panic.inc();
            tracing::error!(worker = self.cx.id, "a panic was caught outside of any connection");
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
                self.cx.outbox.unrouted.push(unrouted);
            }
            Mail::DeliverAlone { home, message, done } => self.deliver_alone(home, &message, done),
            Mail::External { tickets, outcomes } => self.on_external(&tickets, outcomes.as_ref()),
            Mail::Verdicts { connection, key, flows, verdicts } => {
                let answer = |cx: &mut SlotCx<'_>| {
                    handlers::control::on_verdicts(cx, connection, flows, verdicts)
                };
                self.guarded(key, |worker| worker.handle_or_close(key, answer));
            }
            Mail::Routes { home, batch, outcome } => self.on_routes(home, batch, outcome),
            Mail::Stored(home, stored) => self.on_stored(home, stored),
            Mail::Task(task) => task(self),
        }
    }
}

/// Runs a worker until its thread ends.
pub(crate) async fn run(worker: WorkerCell) {
    let flusher = worker.borrow().cx.flusher.clone();
    tokio::task::spawn_local(Critical::of(
        "a worker's flush task",
        flush_ticks(worker.clone(), flusher),
    ));
    tokio::task::spawn_local(Critical::of(
        "a worker's timer task",
        housekeeping::run(worker.clone()),
    ));
    read_mail(worker).await;
}

async fn read_mail(worker: WorkerCell) {
    let mailbox = worker.borrow().cx.mailbox().clone();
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
        if worker.borrow().cx.outbox.has_dirty() {
            tokio::task::yield_now().await;
        }
    }
}
