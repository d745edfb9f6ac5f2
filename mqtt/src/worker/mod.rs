//! A worker: the connections and sessions that the node has on one thread.
//!
//! One tick of its loop parses all input that was read, routes it, and collects the output for
//! sockets, other workers, peers, links, the store and Raft. At the end of the tick,
//! [`Worker::flush`] sends one batch to each of them.
//!
//! [`Worker`] only coordinates (`coordinator`): it reads input and mail, completes tickets, ends
//! connections and ends the tick. Its parts have the state and the logic. They cannot call the worker,
//! so they return what it must route, release or close, or continue later through its mailbox.
//!
//! | part | job |
//! |---|---|
//! | `router` | chooses a message's homes, groups, peers and links; waits for the lease; redelivers |
//! | `wills`, `events` | prepare wills and client events, and track them until they have arrived |
//! | `from_peer` | gives a peer's messages to the sessions of a home |
//! | `proposals` | commands for Raft, and their replies |
//! | `partition` | one home's sessions on this worker: fan-out, attach, takeover, recovery, memory |
//! | `handlers` | one session, through a [`SlotCx`](context::SlotCx) |
//! | `ticket`, `outbox`, `store_gate`, `groups`, `replay` | one kind of state each |
//!
//! No part uses one in a row above it.

mod ask;
pub(crate) mod barrier;
pub(crate) mod bridge;
pub(crate) mod clients;
pub(crate) mod close_reason;
mod compressed;
pub(crate) mod context;
mod coordinator;
pub(crate) mod dating;
mod denial_log;
pub(crate) mod denied;
pub(crate) mod directory;
mod disk_space;
mod early_acks;
pub(crate) mod event_order;
pub(crate) mod events;
pub(crate) mod external_authorization;
mod from_peer;
pub(crate) mod full_queues;
mod groups;
pub(crate) mod handlers;
pub(crate) mod handover;
pub(crate) mod home;
mod losses;
pub(crate) mod mail;
mod outbox;
pub(crate) mod output;
mod pacing;
pub(crate) mod partition;
mod peer_batch;
pub(crate) mod pings;
mod properties;
mod proposals;
mod qos2_history;
mod refused;
mod relay;
mod replay;
mod retained;
mod retained_order;
mod route_waits;
mod router;
pub(crate) mod shared;
pub(crate) mod slot;
pub(crate) mod source;
mod store_gate;
mod surplus;
pub(crate) mod sys_topics;
mod tentative;
pub(crate) mod throttle;
mod ticket;
pub(crate) mod timers;
mod top;
pub(crate) mod trace;
pub(crate) mod unlisted;
mod v3_refusal;
mod wills;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use spanmq_supervisor::Critical;

use self::context::WorkerCx;
use self::mail::Mail;
use self::partition::{FullReport, Partitions};
use self::router::Router;
use self::shared::Shared;
use self::wills::Wills;

pub(crate) use ask::ask;
pub(crate) use close_reason::{Close, CloseReason};
pub(crate) use partition::{Attach, Partition, Presence, SubscriptionSearch};
pub(crate) use slot::Step;
pub(crate) use spanmq_queue::lane_of;

/// The state of one worker.
pub(crate) struct Worker {
    pub(crate) cx: WorkerCx,
    pub(crate) homes: Partitions,
    pub(crate) router: Router,
    wills: Wills,
    traced: trace::TracedTickets,
    full: FullReport,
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
            router: Router::new(&shared),
            wills: Wills::default(),
            traced: trace::TracedTickets::default(),
            full: FullReport::default(),
            relayed: relay::Relayed::default(),
            cx: WorkerCx::new(id, shared),
        }))
    }
}

/// Runs a worker until its thread ends.
pub(crate) async fn run(worker: WorkerCell) {
    let flusher = worker.borrow().cx.flusher.clone();
    tokio::task::spawn_local(Critical::of(
        "a worker's flush task",
        flush_ticks(worker.clone(), flusher),
    ));
    tokio::task::spawn_local(Critical::of("a worker's timer task", keep_house(worker.clone())));
    read_mail(worker).await;
}

async fn read_mail(worker: WorkerCell) {
    let mailbox = worker.borrow().cx.mailbox().clone();
    let (_reading, mut mail) = (mailbox.reader(), Vec::new());
    loop {
        mailbox.arrived().await;
        mailbox.take(&mut mail);
        worker.borrow_mut().cx.begin();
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

/// The task that runs a worker's periodic housekeeping.
async fn keep_house(worker: WorkerCell) {
    let mut interval = spanmq_supervisor::ticker(timers::INTERVAL);
    loop {
        interval.tick().await;
        worker.borrow_mut().catch_panic(Worker::housekeeping);
    }
}
