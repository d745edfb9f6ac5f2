//! The end of a tick: everything that was collected leaves in one batch per destination.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use spanmq_clock::Instant;
use spanmq_state::command::SessionCommand;
use spanmq_state::{Command, NodeId, Reply, portions};
use tokio::sync::oneshot;

use super::Worker;
use super::barrier::Barrier;
use super::mail::{Delivery, Mail, SlotKey};
use super::peer_batch::PeerBatch;
use super::throttle::Charge;
use super::ticket::NO_TICKET;
use crate::ports::{BUSY, BoxFuture, Done, LinkForward, Outcome, ProposeError};
use crate::routing::node_routes::{RouteBatch, RouteOp};

/// CONNECTs in one proposal: of ids and names with 64 KiB each, no more than half of what it takes.
const QUESTIONS_MAX: usize = 32;

/// A tick ends early after so many publishes, or bytes of them. What it has made then still fits the
/// processor's cache when it is written and freed.
const TICK_PUBLISHES_MAX: u64 = 512;
const TICK_BYTES_MAX: usize = 256 * 1024;

/// What a tick has collected.
pub(crate) struct Outbox {
    /// The publishes and bytes that were read, or came as mail.
    pub(super) read: (u64, usize),
    deliveries: Vec<Vec<Delivery>>,
    answers: Vec<Vec<(u32, Outcome)>>,
    peers: Vec<PeerBatch>,
    /// Forwards of QoS 2 publishes that must be in the journal first.
    peers_stored: Vec<PeerBatch>,
    /// What is routed now belongs to those.
    pub(super) only_when_stored: bool,
    /// The session whose client has published what is routed now.
    pub(super) publisher: Option<SlotKey>,
    /// Sent to the store with the batch of this number, and then to the peers. Bounded by the
    /// receive maximum of the publishers.
    peers_waiting: VecDeque<(u64, Vec<PeerBatch>)>,
    links: Vec<LinkForward>,
    link_tickets: Vec<u32>,
    routes: Vec<RouteOp>,
    commands: Vec<Command>,
    /// Who gets the reply to the command at the same place.
    waiters: Vec<CommandWaiter>,
    /// CONNECTs that wait for the session directory. Apart from `commands`: one that is refused, for
    /// its length say, must not refuse them.
    questions: Vec<Question>,
    /// Sessions to pump.
    dirty: Vec<SlotKey>,
    /// Connections with answers to write.
    pub(super) unsent: Vec<SlotKey>,
    /// Connections with control publishes.
    control: Vec<SlotKey>,
    /// Barriers to send behind this tick's deliveries.
    barriers: Vec<(u16, Arc<Barrier>)>,
}

/// What a CONNECT asks of the directory, and who gets the reply.
type Question = (Command, Asking);
type Asking = oneshot::Sender<Result<Reply, ProposeError>>;

/// Who waits for the reply to a proposed command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandWaiter {
    Nobody,
    /// Nobody, but the connection that caused it is throttled by it.
    Client(Option<Charge>),
    /// A retained write, which is one destination of a publish.
    Retained {
        ticket: Option<u32>,
        charge: Option<Charge>,
    },
    /// The next connection of a client, which waits until the directory knows that its will is out.
    Will {
        index: u32,
    },
}

impl Outbox {
    pub(crate) fn new(workers: usize) -> Self {
        Self {
            read: (0, 0),
            deliveries: (0..workers).map(|_| Vec::new()).collect(),
            answers: (0..workers).map(|_| Vec::new()).collect(),
            peers: Vec::new(),
            peers_stored: Vec::new(),
            only_when_stored: false,
            publisher: None,
            peers_waiting: VecDeque::new(),
            links: Vec::new(),
            link_tickets: Vec::new(),
            routes: Vec::new(),
            commands: Vec::new(),
            waiters: Vec::new(),
            questions: Vec::new(),
            dirty: Vec::new(),
            unsent: Vec::new(),
            control: Vec::new(),
            barriers: Vec::new(),
        }
    }

    pub(crate) fn deliver(&mut self, worker: u16, delivery: Delivery) {
        if let Some(batch) = self.deliveries.get_mut(usize::from(worker)) {
            batch.push(delivery);
        }
    }

    pub(crate) fn answer(&mut self, worker: u16, ticket: u32, outcome: Outcome) {
        if let Some(batch) = self.answers.get_mut(usize::from(worker)) {
            batch.push((ticket, outcome));
        }
    }

    /// The batch for a peer; the caller adds a message to it.
    pub(super) fn peer(&mut self, node: NodeId) -> &mut PeerBatch {
        let peers = if self.only_when_stored { &mut self.peers_stored } else { &mut self.peers };
        let at = peers.iter().position(|batch| batch.node == node).unwrap_or_else(|| {
            peers.push(PeerBatch::new(node));
            peers.len() - 1
        });
        &mut peers[at]
    }

    pub(crate) fn link(&mut self, forward: LinkForward, ticket: Option<u32>) {
        self.links.push(forward);
        self.link_tickets.push(ticket.unwrap_or(NO_TICKET));
    }

    pub(crate) fn route(&mut self, op: RouteOp) {
        self.routes.push(op);
    }

    pub(crate) fn has_routes(&self) -> bool {
        !self.routes.is_empty()
    }

    pub(crate) fn command(&mut self, command: Command, waiter: CommandWaiter) {
        self.commands.push(command);
        self.waiters.push(waiter);
    }

    pub(crate) fn dirty(&mut self, key: SlotKey) {
        self.dirty.push(key);
    }

    pub(super) fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    pub(crate) fn control(&mut self, key: SlotKey) {
        self.control.push(key);
    }

    pub(crate) fn barrier(&mut self, to: u16, barrier: Arc<Barrier>) {
        self.barriers.push((to, barrier));
    }
}

impl Worker {
    /// Called between two reads. True: the tick has ended.
    pub(crate) fn end_long_tick(&mut self) -> bool {
        let (publishes, bytes) = self.outbox.read;
        let is_long = publishes >= TICK_PUBLISHES_MAX || bytes >= TICK_BYTES_MAX;
        if is_long {
            self.catch_panic(Self::flush);
        }
        is_long
    }

    /// The same after messages from another worker or node, as thousands can come at once.
    pub(super) fn count_mail(&mut self, messages: u32, bytes: usize) -> bool {
        self.outbox.read.0 += u64::from(messages);
        self.outbox.read.1 += bytes;
        self.end_long_tick()
    }

    /// Ends the tick.
    pub(crate) fn flush(&mut self) {
        (self.now, self.outbox.read) = (Instant::now(), (0, 0));
        self.close_v3_refused();
        // First: whoever subscribes or connects after a message that is retained finds it.
        self.send_commands();
        // Whoever publishes now on another worker finds the new subscriber.
        self.send_routes();
        self.route_leftovers();
        self.send_control();
        if !self.has_records() {
            // Other workers begin while this one writes to its sockets.
            self.send_deliveries();
            self.send_answers();
        }
        self.pump_dirty();
        if self.serve_waiting() {
            self.pump_dirty();
        }
        self.send_commands();
        self.send_routes();
        self.send_questions();
        // Before the deliveries: the journal gets the beginning of a QoS 2 flow ahead of what the
        // other workers write of it.
        self.send_store();
        self.send_deliveries();
        self.send_barriers();
        self.send_peers();
        self.send_links();
        self.send_answers();
        self.send_unsent();
    }

    /// Writes what waits for each session; a session may become dirty again while others are
    /// pumped (a replay of retained messages), which the next tick looks at.
    fn pump_dirty(&mut self) {
        let mut dirty = std::mem::take(&mut self.outbox.dirty);
        for key in dirty.drain(..) {
            self.guarded(key, |worker| worker.pump(key));
        }
        if self.outbox.dirty.is_empty() {
            self.outbox.dirty = dirty;
        } else {
            self.flusher.arm();
        }
    }

    pub(crate) fn send_routes(&mut self) {
        if !self.outbox.has_routes() {
            return;
        }
        let ops = std::mem::take(&mut self.outbox.routes);
        let batch = RouteBatch { worker: self.id, batch: self.route_batch, ops };
        self.route_batch += 1;
        self.shared.routes.report(batch, &self.shared.retained_under_way);
    }

    fn send_commands(&mut self) {
        if self.outbox.commands.is_empty() {
            return;
        }
        let mut waiters = std::mem::take(&mut self.outbox.waiters).into_iter();
        for commands in portions(std::mem::take(&mut self.outbox.commands)) {
            let waiters = waiters.by_ref().take(commands.len()).collect();
            self.propose_commands(commands, waiters);
        }
    }

    fn propose_commands(&self, commands: Vec<Command>, waiters: Vec<CommandWaiter>) {
        let mut replies = self.shared.ports.propose.propose(commands);
        // They are on their way when this returns.
        let known = (&mut replies).now_or_never();
        let mailbox = self.mailbox().clone();
        tokio::task::spawn_local(async move {
            let replies = match known {
                Some(replies) => replies,
                None => replies.await,
            };
            mailbox.send(Mail::Task(Box::new(move |worker| worker.on_replies(&waiters, replies))));
        });
    }

    /// Asks the session directory at the end of the tick.
    pub(crate) fn ask_directory(
        &mut self,
        command: SessionCommand,
    ) -> oneshot::Receiver<Result<Reply, ProposeError>> {
        let (reply, answer) = oneshot::channel();
        self.outbox.questions.push((Command::Session(command), reply));
        self.flusher.arm();
        answer
    }

    fn send_questions(&mut self) {
        while !self.outbox.questions.is_empty() {
            let count = self.outbox.questions.len().min(QUESTIONS_MAX);
            let (commands, waiting): (Vec<_>, Vec<_>) =
                self.outbox.questions.drain(..count).unzip();
            let replies = self.shared.ports.propose.propose(commands);
            tokio::task::spawn_local(answer_questions(replies, waiting));
        }
    }

    fn on_replies(&mut self, waiters: &[CommandWaiter], replies: Result<Vec<Reply>, ProposeError>) {
        if let Err(error) = &replies
            && let Some(suppressed) = self.shared.log_limit.allow()
        {
            tracing::warn!(%error, commands = waiters.len(), suppressed, "changes were not committed");
        }
        for (index, waiter) in waiters.iter().enumerate() {
            let reply = replies.as_ref().ok().and_then(|replies| replies.get(index));
            match waiter {
                CommandWaiter::Nobody => {}
                CommandWaiter::Client(charge) => self.refund(*charge),
                CommandWaiter::Retained { ticket, charge } => {
                    self.refund(*charge);
                    self.shared.retained_under_way.fetch_sub(1, Ordering::SeqCst);
                    let reply = reply.ok_or(replies.as_ref().err());
                    self.on_retained_reply(*ticket, reply);
                }
                CommandWaiter::Will { index } => self.will_is_over(*index),
            }
        }
    }

    fn send_deliveries(&mut self) {
        for worker in 0..self.outbox.deliveries.len() {
            let Some(batch) = self.outbox.deliveries.get_mut(worker).map(std::mem::take) else {
                continue;
            };
            if batch.is_empty() {
                continue;
            }
            let (messages, bytes) = Delivery::measure(&batch);
            let mailbox = &self.shared.workers[worker];
            if mailbox.reserve(messages, bytes) {
                mailbox.send(Mail::Deliver(batch));
            } else {
                self.shared.metrics.worker_inbox_full.add(messages as u64);
                self.refuse_deliveries(&batch);
            }
        }
    }

    fn send_barriers(&mut self) {
        for (worker, barrier) in self.outbox.barriers.drain(..) {
            if let Some(mailbox) = self.shared.workers.get(usize::from(worker)) {
                mailbox.send(Mail::Task(Box::new(move |_| barrier.reached())));
            }
        }
    }

    /// That worker has more to do than it may have: QoS 0 is dropped, QoS 1/2 refused for now.
    fn refuse_deliveries(&mut self, batch: &[Delivery]) {
        for address in batch.iter().flat_map(Delivery::tickets) {
            self.outbox.answer(address.worker, address.ticket, Outcome::Refused(BUSY));
        }
    }

    pub(super) fn send_peers(&mut self) {
        let batches = std::mem::take(&mut self.outbox.peers);
        self.send_to_peers(batches);
        let stored = std::mem::take(&mut self.outbox.peers_stored);
        if stored.is_empty() {
            return;
        }
        // Its journal op went to the store earlier in this tick, or, for a repeat, long since.
        if self.is_stored() {
            self.send_to_peers(stored);
        } else {
            self.outbox.peers_waiting.push_back((self.stored_last(), stored));
        }
    }

    /// Everything up to this batch is in the journal.
    pub(super) fn send_peers_stored(&mut self, batch: u64) {
        while self.outbox.peers_waiting.front().is_some_and(|(of, _)| *of <= batch) {
            let Some((_, batches)) = self.outbox.peers_waiting.pop_front() else { break };
            self.send_to_peers(batches);
        }
    }

    fn send_to_peers(&mut self, batches: Vec<PeerBatch>) {
        for PeerBatch { node, forwards, tickets } in batches {
            self.shared.metrics.messages_forwarded.add(tickets.len() as u64);
            let done = self.external(tickets);
            self.shared.ports.peers.forward(node, forwards, done);
        }
    }

    fn send_links(&mut self) {
        if self.outbox.links.is_empty() {
            return;
        }
        let batch = std::mem::take(&mut self.outbox.links);
        let tickets = std::mem::take(&mut self.outbox.link_tickets);
        self.shared.metrics.messages_linked.add(batch.len() as u64);
        let done = self.external(tickets);
        self.shared.ports.link_out.append(batch, done);
    }

    /// An answer that comes back as mail, if anybody waits for it.
    fn external(&self, tickets: Vec<u32>) -> Done<crate::ports::Outcomes> {
        if tickets.iter().all(|ticket| *ticket == NO_TICKET) {
            return Done::ignore();
        }
        let mailbox = self.mailbox().clone();
        Done::new(move |outcomes| mailbox.send(Mail::External { tickets, outcomes }))
    }

    pub(super) fn on_external(
        &mut self,
        tickets: &[u32],
        outcomes: Option<&crate::ports::Outcomes>,
    ) {
        if outcomes.is_none() && self.shared.is_stopping() {
            // Another worker has ended a moment before this one: what has no answer gets none.
            return;
        }
        for (index, ticket) in tickets.iter().enumerate() {
            if *ticket != NO_TICKET {
                // Unanswered: the destination has gone and holds nothing.
                let outcome =
                    outcomes.map_or(Outcome::Refused(0x80), |outcomes| outcomes.get(index));
                self.release(*ticket, outcome);
            }
        }
    }

    fn send_answers(&mut self) {
        for worker in 0..self.outbox.answers.len() {
            if let Some(answers) = self.outbox.answers.get_mut(worker)
                && !answers.is_empty()
            {
                let answers = std::mem::take(answers);
                self.shared.workers[worker].send(Mail::Answers(answers));
            }
        }
    }

    fn send_control(&mut self) {
        for key in std::mem::take(&mut self.outbox.control) {
            self.guarded(key, |worker| worker.send_control_of(key));
        }
    }
}

async fn answer_questions(
    replies: BoxFuture<Result<Vec<Reply>, ProposeError>>,
    waiting: Vec<Asking>,
) {
    let (mut replies, error) = match replies.await {
        Ok(replies) => (replies.into_iter(), ProposeError::Open),
        Err(error) => (Vec::new().into_iter(), error),
    };
    for reply in waiting {
        // The connection may have ended meanwhile.
        let _ = reply.send(replies.next().ok_or_else(|| error.clone()));
    }
}
