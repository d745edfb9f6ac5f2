//! Ends a tick by sending the collected output in one batch per destination.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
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

/// Maximum session claims per proposal. Even with client IDs and user names of 64 KiB each, they
/// fill at most half of a proposal's size limit.
const CLAIMS_MAX: usize = 32;

/// A tick ends early after this many publishes or bytes, so that its output is still in the CPU
/// cache when it is written and freed.
const TICK_PUBLISHES_MAX: u64 = 512;
const TICK_BYTES_MAX: usize = 256 * 1024;

/// The output collected during one tick.
pub(crate) struct Outbox {
    /// Number of publishes and bytes received in this tick, from sockets or the mailbox.
    pub(super) read: (u64, usize),
    deliveries: Vec<Vec<Delivery>>,
    answers: Vec<Vec<(u32, Outcome)>>,
    peers: Vec<PeerBatch>,
    /// QoS 2 publishes for peers, which may be sent only after the journal has recorded their flow.
    peers_stored: Vec<PeerBatch>,
    /// Whether the message being routed goes into `peers_stored` instead of `peers`.
    pub(super) only_when_stored: bool,
    /// The session that published the message being routed.
    pub(super) publisher: Option<SlotKey>,
    /// Peer batches that wait for the store to write the batch with the given number. Bounded by
    /// the publishers' Receive Maximum.
    peers_waiting: VecDeque<(u64, Vec<PeerBatch>)>,
    links: Vec<LinkForward>,
    link_tickets: Vec<u32>,
    routes: Vec<RouteOp>,
    commands: Vec<Command>,
    /// The recipient of each reply, parallel to `commands`.
    waiters: Vec<CommandWaiter>,
    /// Session claims of CONNECTs. They are proposed separately from `commands`, so that a rejected
    /// command (for example an oversized one) does not fail them.
    claims: Vec<DirectoryRequest>,
    /// Sessions that have messages to send.
    dirty: Vec<SlotKey>,
    /// Connections with buffered responses to write.
    pub(super) unsent: Vec<SlotKey>,
    /// Connections with pending link control publishes.
    control: Vec<SlotKey>,
    /// Barrier markers to send after this tick's deliveries.
    barriers: Vec<(u16, Arc<Barrier>)>,
}

/// A CONNECT's command for the session directory, and the channel for its reply.
type DirectoryRequest = (Command, ReplySender);
type ReplySender = oneshot::Sender<Result<Reply, ProposeError>>;

/// The recipient of the reply to a proposed command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandWaiter {
    Nobody,
    /// The reply only refunds the throttling budget of the connection that caused the command.
    Client(Option<Charge>),
    /// The write of a retained message, which counts as one destination of the publish.
    Retained {
        ticket: Option<u32>,
        charge: Option<Charge>,
    },
    /// A will's completion record in the directory, which the client's next connection waits for.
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
            claims: Vec::new(),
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
    /// Ends the tick if it has reached its size limit, and returns whether it did. Called between
    /// reads.
    pub(crate) fn end_long_tick(&mut self) -> bool {
        let (publishes, bytes) = self.outbox.read;
        let is_long = publishes >= TICK_PUBLISHES_MAX || bytes >= TICK_BYTES_MAX;
        if is_long {
            self.catch_panic(Self::flush);
        }
        is_long
    }

    /// Counts messages from another worker or node, and ends the tick if it has reached its size
    /// limit. Thousands of them can arrive at once.
    pub(super) fn count_mail(&mut self, messages: u32, bytes: usize) -> bool {
        self.outbox.read.0 += u64::from(messages);
        self.outbox.read.1 += bytes;
        self.end_long_tick()
    }

    /// Ends the tick: sends all collected output to its destinations.
    pub(crate) fn flush(&mut self) {
        (self.now, self.outbox.read) = (Instant::now(), (0, 0));
        self.close_v3_refused();
        // Propose retained writes first, so that later subscribes and connects are ordered after
        // them.
        self.send_commands();
        // Apply route changes early, so that publishers on other workers see new subscribers.
        self.send_routes();
        self.route_leftovers();
        self.send_control();
        if !self.has_records() {
            // Send these early, so that other workers can start while this one writes to its
            // sockets.
            self.send_deliveries();
            self.send_answers();
        }
        self.pump_dirty();
        if self.serve_waiting() {
            self.pump_dirty();
        }
        self.send_commands();
        self.send_routes();
        self.send_claims();
        // Write to the store before delivering, so that the start of a QoS 2 flow is journaled
        // before the records that other workers write for the same message.
        self.send_store();
        self.send_deliveries();
        self.send_barriers();
        self.send_peers();
        self.send_links();
        self.send_answers();
        self.send_unsent();
    }

    /// Writes the pending output of each dirty session. A session that becomes dirty again
    /// meanwhile (during a replay of retained messages) is handled in the next tick.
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
        self.shared.routes.report(batch, &self.shared.retained_in_flight);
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
        // Poll once, so that the commands are submitted before this function returns.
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

    /// Queues a command for the session directory, to be proposed at the end of the tick.
    pub(crate) fn ask_directory(
        &mut self,
        command: SessionCommand,
    ) -> oneshot::Receiver<Result<Reply, ProposeError>> {
        let (reply, answer) = oneshot::channel();
        self.outbox.claims.push((Command::Session(command), reply));
        self.flusher.arm();
        answer
    }

    fn send_claims(&mut self) {
        while !self.outbox.claims.is_empty() {
            let count = self.outbox.claims.len().min(CLAIMS_MAX);
            let (commands, waiting): (Vec<_>, Vec<_>) = self.outbox.claims.drain(..count).unzip();
            let replies = self.shared.ports.propose.propose(commands);
            tokio::task::spawn_local(answer_claims(replies, waiting));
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
                    self.shared.retained_in_flight.fetch_sub(1, Ordering::SeqCst);
                    let reply = reply.ok_or(replies.as_ref().err());
                    self.on_retained_reply(*ticket, reply);
                }
                CommandWaiter::Will { index } => self.finish_will(*index),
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

    /// Handles a full mailbox at the target worker: drops QoS 0, and refuses QoS 1/2 as `BUSY`.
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
        // The QoS 2 flow was sent to the store earlier in this tick or, for a retry, before it.
        if self.is_stored() {
            self.send_to_peers(stored);
        } else {
            self.outbox.peers_waiting.push_back((self.stored_last(), stored));
        }
    }

    /// Sends the peer batches that were waiting for the journal to be written up to `batch`.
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

    /// Returns a callback that sends the outcomes to this worker's mailbox, if any ticket needs
    /// them.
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
            // During shutdown, another worker may stop just before this one. Leave these
            // unanswered.
            return;
        }
        for (index, ticket) in tickets.iter().enumerate() {
            if *ticket != NO_TICKET {
                // No outcomes means that the destination is gone and did not accept the messages.
                let gone = Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR);
                let outcome = outcomes.map_or(gone, |outcomes| outcomes.get(index));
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

async fn answer_claims(
    replies: BoxFuture<Result<Vec<Reply>, ProposeError>>,
    waiting: Vec<ReplySender>,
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
