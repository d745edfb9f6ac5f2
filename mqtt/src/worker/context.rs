//! What the `handlers` of a session may use: its slot, its home's state on this worker, and the worker's.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_session::{JournalOp, Limits, MatchedOptions, Message, Outgoing, SubscriptionOptions};
use spanmq_topic::{SharedFilter, Subscription};
use tokio::sync::oneshot;

use super::Flusher;
use super::dating::Dating;
use super::groups::Groups;
use super::home::Home;
use super::mail::{Delivery, HomeKey, Mail, SlotKey, TicketAddress};
use super::outbox::Outbox;
use super::pacing::Lagging;
use super::peer_batch::PeerBatches;
use super::qos2_history::Qos2History;
use super::replay::Replayer;
use super::route_waits::{PendingSuback, RouteWaits};
use super::shared::Shared;
use super::slot::Slot;
use super::store_gate::StoreGate;
use super::surplus::Surplus;
use super::tentative::Tentative;
use super::throttle::Proposed;
use super::ticket::Tickets;
use super::timers::Timers;
use super::v3_refusal::V3Refusal;
use crate::codec::Encoder;
use crate::ids::MessageIds;
use crate::mailbox::Mailbox;
use crate::memory::{Charge, MemoryGauge};
use crate::ports::{HomeId, Outcome, RoutesReader, Targets};
use crate::routing::node_routes::{RouteBatch, RouteOp};
use crate::routing::table::{Subscriber, Table};
use crate::routing::view::ViewReader;
use crate::routing::visibility::RouteOutcome;

/// The parts of a worker that all of its sessions use.
pub(crate) struct WorkerCx {
    pub(crate) id: u16,
    pub(crate) shared: Arc<Shared>,
    /// A copy of the node's current limits.
    pub(super) limits: Limits,
    /// The current time, cached for this tick.
    pub(super) now: Instant,
    pub(super) routes: Box<dyn RoutesReader>,
    pub(super) tickets: Tickets,
    pub(super) outbox: Outbox,
    pub(super) timers: Timers,
    pub(super) dating: Dating,
    pub(super) lagging: Lagging,
    pub(super) proposed: Proposed,
    pub(super) reads: QueueReads,
    pub(super) surplus: Surplus,
    /// The sessions with a full queue, without duplicates (see `Slot::full`).
    pub(super) full: Vec<SlotKey>,
    pub(super) ids: MessageIds,
    pub(super) flusher: Rc<Flusher>,
    pub(super) scratch: Scratch,
}

/// The sessions whose queues are read back from the journal.
#[derive(Default)]
pub(super) struct QueueReads {
    /// Sessions that wait for the budget for reads. One entry per session.
    pub(super) waiting: VecDeque<SlotKey>,
    /// The reads that still count against that budget, with their times.
    pub(super) recent: VecDeque<(Instant, SlotKey)>,
    /// Whether memory was high at the last check.
    pub(super) was_high: bool,
}

/// Buffers that are reused from tick to tick.
#[derive(Default)]
pub(super) struct Scratch {
    /// Boxed, because every publish takes it out and puts it back.
    pub(super) targets: Option<Box<Targets>>,
    pub(super) matches: Vec<(u32, MatchedOptions)>,
    pub(super) outgoing: Vec<Outgoing>,
    pub(super) ops: Vec<JournalOp>,
    pub(super) properties: Vec<u8>,
    pub(super) packets: Vec<u8>,
    /// The cluster name in the last link control publish, cached to avoid an allocation.
    pub(super) remote: Arc<str>,
}

impl WorkerCx {
    pub(super) fn new(id: u16, shared: Arc<Shared>) -> Self {
        Self {
            id,
            limits: shared.limits(),
            now: Instant::now(),
            routes: shared.ports.routes.reader(),
            tickets: Tickets::new(shared.limits().overflow),
            outbox: Outbox::new(id, shared.workers.len()),
            timers: Timers::default(),
            dating: Dating::new(spanmq_clock::corrected_ms),
            lagging: Lagging::default(),
            proposed: Proposed::default(),
            reads: QueueReads::default(),
            surplus: Surplus::default(),
            full: Vec::new(),
            ids: MessageIds::new(),
            flusher: Rc::default(),
            scratch: Scratch::default(),
            shared,
        }
    }

    /// Refreshes the cached time and makes sure that a flush is scheduled.
    pub(crate) fn begin(&mut self) {
        self.now = Instant::now();
        self.flusher.arm();
    }

    pub(crate) fn mailbox(&self) -> &Mailbox<Mail> {
        &self.shared.workers[usize::from(self.id)]
    }

    pub(super) fn memory(&self) -> &MemoryGauge {
        &self.shared.config.connections.memory_is_high
    }

    /// Records one destination's outcome on a ticket of this worker, after the end of the tick.
    pub(super) fn answer(&mut self, ticket: u32, outcome: Outcome) {
        self.outbox.answer(self.id, ticket, outcome);
    }

    /// Sends a message to a home's sessions on another worker. `group` is the shared group that it is
    /// for, with the bit mask of the workers whose members have not accepted it.
    pub(super) fn deliver_to(
        &mut self,
        (worker, home): (u16, HomeKey),
        message: &Arc<Message>,
        group: Option<(Arc<SharedFilter>, u64)>,
        ticket: Option<u32>,
    ) {
        self.tickets.hold(ticket);
        let pass = self.tickets.pass_of(ticket);
        let ticket = ticket.map(|ticket| TicketAddress { worker: self.id, ticket, pass });
        let (group, passed) = group.map_or((None, 0), |(group, passed)| (Some(group), passed));
        self.outbox.deliver(
            worker,
            Delivery { home, message: message.clone(), group, passed, ticket, rest: None },
        );
    }
}

/// The parts of a partition that all of its sessions use.
pub(crate) struct HomeCx {
    pub(crate) key: HomeKey,
    pub(crate) id: HomeId,
    pub(crate) worker: u16,
    pub(crate) shared: Arc<Home>,
    /// False for a standby, whose sessions only the journal may change.
    pub(crate) is_running: bool,
    /// A copy of the current limits, shared by all sessions of this partition.
    pub(crate) limits: Arc<Limits>,
    pub(crate) table: Table,
    /// The table's part of the budget for long filters.
    long_filters: Charge,
    /// Which workers have subscribers in this home.
    pub(crate) view: ViewReader,
    /// The route changes of this tick, and the number that their batch will have.
    route_ops: Vec<RouteOp>,
    route_batch: u64,
    pub(super) route_waits: RouteWaits<PendingSuback>,
    /// Restores that wait until their routes are visible.
    pub(super) restore_waits: RouteWaits<oneshot::Sender<RouteOutcome>>,
    pub(super) tentative: Tentative<(SlotKey, Subscription)>,
    pub(crate) store: StoreGate,
    /// This tick's QoS 2 publishes for other homes, which may leave only after the journal has
    /// recorded their receipt from the publisher.
    pub(super) gated: PeerBatches,
    /// Sessions whose queue leaves memory once the store has answered the given batch. One entry per
    /// session.
    pub(crate) unloading: VecDeque<(u64, SlotKey)>,
    pub(super) groups: Groups,
    /// Remembers which retained messages this partition has got live. That differs from home to home.
    pub(super) replayer: Replayer,
    pub(crate) qos2_history: Qos2History,
    pub(super) v3_refused: Vec<V3Refusal>,
}

impl HomeCx {
    pub(super) fn new(shared: Arc<Home>, worker: &WorkerCx) -> Self {
        Self {
            key: shared.key,
            id: shared.ports.id,
            worker: worker.id,
            is_running: false,
            limits: Arc::new(shared.limits()),
            table: Table::new(worker.shared.config.shared_strategy),
            long_filters: Charge::new(worker.memory().long_filters()),
            view: shared.routes.reader(),
            route_ops: Vec::new(),
            route_batch: 1,
            route_waits: RouteWaits::new(),
            restore_waits: RouteWaits::new(),
            tentative: Tentative::new(),
            store: StoreGate::new(worker.id, None, worker.flusher.clone()),
            gated: PeerBatches::default(),
            unloading: VecDeque::new(),
            groups: Groups::new(shared.balancers.clone()),
            replayer: Replayer::new(
                worker.shared.ports.retained.clone(),
                worker.shared.config.rules.charset,
            ),
            qos2_history: Qos2History::default(),
            v3_refused: Vec::new(),
            shared,
        }
    }

    /// Adds a subscription to the table. Returns the batch of route changes that its SUBACK must wait for.
    pub(super) fn add_route(
        &mut self,
        (subscriber, is_online): (Subscriber<'_>, bool),
        filter: &Subscription,
        options: SubscriptionOptions,
    ) -> u64 {
        // A group prefers its other members until the client has repeated a restored subscription.
        let is_online = is_online && !options.is_restored();
        let added = self.table.add(subscriber, filter, options, is_online, self.route_batch);
        self.route_ops.extend(added.op);
        self.long_filters.set(self.table.long_bytes());
        added.batch
    }

    pub(super) fn remove_route(&mut self, subscriber: Subscriber<'_>, filter: &Subscription) {
        self.route_ops.extend(self.table.remove(subscriber, filter));
        self.long_filters.set(self.table.long_bytes());
    }

    /// Whether the next tick has work here, even if nothing else happens in this partition.
    pub(super) fn has_work(&self) -> bool {
        self.store.is_due()
            || !self.route_ops.is_empty()
            || !self.gated.is_empty()
            || !self.v3_refused.is_empty()
            || !self.groups.backlog.is_empty()
            || !self.groups.overflow.is_empty()
            || !self.groups.unread.is_empty()
            || self.groups.leftovers.has_waiting()
            || self.unloading.front().is_some_and(|(batch, _)| self.store.has_answered(*batch))
    }

    /// Returns a batch of route changes that takes effect after all earlier proposals.
    pub(super) fn route_barrier(&mut self) -> u64 {
        self.route_ops.push(RouteOp::Barrier);
        self.route_batch
    }

    /// Applies the route changes to the home's view, and passes them on to Raft.
    pub(crate) fn send_routes(&mut self) {
        if self.route_ops.is_empty() {
            return;
        }
        let ops = std::mem::take(&mut self.route_ops);
        let batch = RouteBatch { worker: self.worker, batch: self.route_batch, ops };
        self.route_batch += 1;
        self.shared.routes.report(batch, &self.shared.shared.retained_in_flight);
    }
}

/// One session, with everything that its handlers may use.
pub(crate) struct SlotCx<'a> {
    pub(crate) key: SlotKey,
    pub(crate) slot: &'a mut Slot,
    pub(crate) home: &'a mut HomeCx,
    pub(crate) worker: &'a mut WorkerCx,
}

impl SlotCx<'_> {
    /// Passes the journal ops that the session has collected in the `scratch` buffer to the store.
    #[inline]
    pub(super) fn journal(&mut self) {
        if !self.worker.scratch.ops.is_empty() {
            self.home.store.journal(self.key, self.slot, &mut self.worker.scratch.ops);
        }
    }

    /// Writes a snapshot of a persistent session to the journal, with the bodies of `messages`.
    pub(super) fn journal_whole(&mut self, messages: &[Arc<Message>]) {
        self.home.store.journal_whole(self.slot, messages);
    }

    /// Schedules the session's messages to be written at the end of the tick.
    #[inline]
    pub(super) fn mark_dirty(&mut self) {
        if !std::mem::replace(&mut self.slot.dirty, true) {
            self.worker.outbox.dirty(self.key);
        }
    }

    /// Appends packets to the connection's output.
    pub(super) fn write(&mut self, write: impl FnOnce(Encoder, &mut Vec<u8>)) {
        if let Some(conn) = &mut self.slot.conn {
            write(conn.encoder, conn.output.buffer());
            self.send_later();
        }
    }

    /// Schedules the connection's buffered output to be written at the end of the tick.
    #[inline]
    pub(super) fn send_later(&mut self) {
        if self.slot.conn.as_mut().is_some_and(|it| it.output.list()) {
            self.worker.outbox.unsent(self.key);
            self.worker.flusher.arm();
        }
    }

    /// Tells the session's shared groups that its client has disconnected.
    pub(super) fn set_offline(&mut self) {
        for (filter, _) in self.slot.session.subscriptions() {
            if let Subscription::Shared(shared) = filter {
                self.home.route_ops.extend(self.home.table.set_online(
                    self.key.index,
                    shared,
                    false,
                ));
            }
        }
    }

    pub(super) fn later(&self) -> Later {
        Later(self.worker.mailbox().clone(), self.key)
    }
}

/// Continues with a session from another task or thread.
pub(super) struct Later(Mailbox<Mail>, SlotKey);

impl Later {
    /// Runs `handler` on the session's worker, unless the slot has ended.
    pub(super) fn run(self, handler: impl FnOnce(&mut SlotCx<'_>) + Send + 'static) {
        self.run_even_if_ended(|cx| _ = cx.map(handler));
    }

    /// Like [`Self::run`], but `handler` gets `None` if the slot has ended.
    pub(super) fn run_even_if_ended(
        self,
        handler: impl FnOnce(Option<&mut SlotCx<'_>>) + Send + 'static,
    ) {
        let Self(mailbox, key) = self;
        mailbox.send(Mail::Task(Box::new(move |worker| match worker.homes.slot(key) {
            Some(_) => _ = worker.guarded(key, |it| it.handle(key, |cx| handler(Some(cx)))),
            None => handler(None),
        })));
    }
}
