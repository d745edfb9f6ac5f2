//! Ends a tick by sending the collected output in one batch per destination, and handles the
//! replies to those batches.

use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_state::command::SessionCommand;
use spanmq_state::{Command, Reply};
use tokio::sync::oneshot;

use super::context::HomeCx;
use super::handlers::{control, directory, sending, subscribe};
use super::mail::{HomeKey, Mail};
use super::outbox::CommandWaiter;
use super::output::Output;
use super::partition::Partition;
use super::peer_batch::PeerBatch;
use super::store_gate::Released;
use super::throttle::Charge;
use super::ticket::NO_TICKET;
use super::{Worker, retained};
use crate::ports::{BUSY, Outcome, Outcomes, ProposeError};
use crate::routing::visibility::RouteOutcome;
use crate::session_store::Stored;

impl Worker {
    /// Ends the tick if it has read the maximum number of messages or bytes, and returns whether it
    /// did. Called between socket reads.
    pub(crate) fn end_long_tick(&mut self) -> bool {
        let is_long = self.cx.outbox.is_tick_long();
        if is_long {
            self.catch_panic(Self::flush);
        }
        is_long
    }

    /// Adds messages from another worker or node to the amount that this tick has read, because
    /// thousands can arrive at once. Ends the tick if that reaches its limit, and returns whether
    /// it did.
    pub(super) fn count_mail(&mut self, messages: u32, bytes: usize) -> bool {
        self.cx.outbox.count_read(u64::from(messages), bytes);
        self.end_long_tick()
    }

    /// Like [`Self::count_mail`], for a message that newer ones must not overtake: a long tick only writes
    /// to the subscribers, whose queues could otherwise overflow.
    pub(super) fn count_held(&mut self, bytes: usize) {
        self.cx.outbox.count_read(1, bytes);
        if self.cx.outbox.is_tick_long() {
            self.cx.outbox.reset_read();
            self.pump_dirty();
        }
    }

    /// Ends the tick: sends all collected output to its destinations.
    pub(crate) fn flush(&mut self) {
        self.cx.now = Instant::now();
        self.cx.outbox.reset_read();
        self.for_listed(Self::close_v3_refused);
        // Propose retained writes first, so that later subscribes and connects are ordered after
        // them.
        self.send_commands();
        // Apply route changes early, so that publishers on other workers see new subscribers.
        self.homes.for_listed(HomeCx::send_routes);
        self.for_listed(Self::route_leftovers);
        self.for_listed(Self::pass_overflow);
        self.send_control();
        let mut has_records = false;
        self.homes.for_listed(|it| has_records |= it.store.has_records());
        if !has_records {
            // Send deliveries to other workers early, so that they can start while this worker
            // writes to its sockets.
            self.cx.outbox.send_deliveries(&self.cx.shared);
            self.cx.outbox.send_answers(&self.cx.shared);
        }
        self.pump_dirty();
        if self.serve_backlogs() {
            self.pump_dirty();
        }
        self.for_listed(Self::unload_stored);
        self.start_reads();
        self.send_commands();
        self.homes.for_listed(HomeCx::send_routes);
        self.cx.outbox.send_claims(&self.cx.shared);
        // Write to the store before delivering, so that the start of a QoS 2 flow is journaled
        // before the records that other workers write for the same message.
        self.homes.for_listed(|it| {
            if it.store.is_due() {
                it.store.send_now();
            }
        });
        self.cx.outbox.send_deliveries(&self.cx.shared);
        self.send_peers();
        self.for_listed(Self::send_gated);
        self.cx.outbox.send_links(&self.cx.shared);
        self.cx.outbox.send_barriers(&self.cx.shared);
        self.cx.outbox.send_answers(&self.cx.shared);
        // Write the buffered responses last, so that the work they acknowledge has been submitted.
        for key in self.cx.outbox.drain_unsent() {
            self.homes.output(key).into_iter().for_each(Output::send_unsent);
        }
        self.homes.unlist_idle();
    }

    /// Runs a step of the tick's end for each partition that has had work.
    #[inline]
    fn for_listed(&mut self, mut step: impl FnMut(&mut Self, HomeKey)) {
        let mut position = 0;
        while let Some(home) = self.homes.listed(position) {
            step(self, home);
            position += 1;
        }
    }

    /// Returns whether any message was waiting for a member of its shared group.
    fn serve_backlogs(&mut self) -> bool {
        let mut is_waiting = false;
        self.homes.for_listed(|it| is_waiting |= !it.groups.backlog.is_empty());
        if is_waiting {
            self.for_listed(|worker, home| _ = worker.in_home(home, Partition::serve_waiting));
        }
        is_waiting
    }

    /// Writes the pending output of each session that is marked as having some (dirty). A session
    /// that is marked again meanwhile, during a replay of retained messages, is handled in the next
    /// tick.
    pub(super) fn pump_dirty(&mut self) {
        let mut dirty = self.cx.outbox.take_dirty();
        for key in dirty.drain(..) {
            self.guarded(key, |worker| worker.handle(key, sending::pump));
        }
        self.cx.outbox.recycle_dirty(dirty);
        if self.cx.outbox.has_dirty() {
            self.cx.flusher.arm();
        }
    }

    /// Queues a command for the end of the tick. One of a fenced home fails at once.
    pub(super) fn propose(
        &mut self,
        home: impl Into<Option<HomeKey>>,
        command: Command,
        waiter: CommandWaiter,
    ) {
        if home.into().is_some_and(|it| self.homes.is_fenced(it)) {
            return self.on_reply(&waiter, Err(Some(&ProposeError::Stopping)));
        }
        self.cx.outbox.command(command, waiter);
    }

    fn send_commands(&mut self) {
        if self.cx.outbox.has_commands() {
            for (commands, waiters) in self.cx.outbox.take_proposals() {
                self.propose_commands(commands, waiters);
            }
        }
    }

    fn propose_commands(&self, commands: Vec<Command>, waiters: Vec<CommandWaiter>) {
        let may_defer = |it: &_| matches!(it, CommandWaiter::Retained { may_defer: true, .. });
        let mut replies = match waiters.iter().all(may_defer) {
            true => self.cx.shared.ports.propose.propose_deferred(commands),
            false => self.cx.shared.ports.propose.propose(commands),
        };
        // Poll the future once, so that the commands are submitted to Raft before this function
        // returns.
        let known = (&mut replies).now_or_never();
        let mailbox = self.cx.mailbox().clone();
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
        self.cx.flusher.arm();
        self.cx.outbox.claim(command)
    }

    fn on_replies(&mut self, waiters: &[CommandWaiter], replies: Result<Vec<Reply>, ProposeError>) {
        if let Err(error) = &replies
            && let Some(suppressed) = self.cx.shared.log_limit.allow()
        {
            tracing::warn!(%error, commands = waiters.len(), suppressed, "changes were not committed");
        }
        for (index, waiter) in waiters.iter().enumerate() {
            let reply = replies.as_ref().ok().and_then(|replies| replies.get(index));
            self.on_reply(waiter, reply.ok_or(replies.as_ref().err()));
        }
    }

    fn on_reply(&mut self, waiter: &CommandWaiter, reply: Result<&Reply, Option<&ProposeError>>) {
        match waiter {
            CommandWaiter::WillDate(home) if reply.is_err() => {
                self.homes.get(*home).into_iter().for_each(|it| it.cx.shared.wills.note_stale())
            }
            CommandWaiter::Nobody | CommandWaiter::WillDate(_) | CommandWaiter::Shutdown { .. } => {
            }
            CommandWaiter::Subscriptions(charge, key) => {
                self.refund(*charge);
                if let Err(Some(error)) = reply
                    && !matches!(error, ProposeError::TooLarge | ProposeError::Stopping)
                {
                    self.handle(*key, directory::store_subscriptions_later);
                }
            }
            CommandWaiter::Retained { ticket, charge, id, is_local, .. } => {
                self.refund(*charge);
                self.cx.shared.retained_in_flight.fetch_sub(1, Ordering::SeqCst);
                let outcome = retained::outcome(&self.cx.shared.metrics, *id, *is_local, reply);
                ticket.iter().for_each(|it| self.release(*it, outcome));
            }
            CommandWaiter::Will { index } => self.finish_will(*index),
        }
    }

    fn refund(&mut self, charge: Option<Charge>) {
        if let Some(charge) = charge {
            self.cx.proposed.refund(charge, self.homes.slot_mut(charge.key));
        }
    }

    /// Handles the news that a partition's route changes up to `batch` have become visible to
    /// publishers, or have failed: continues the SUBACKs that waited for them.
    pub(super) fn on_routes(&mut self, home: HomeKey, batch: u64, outcome: RouteOutcome) {
        self.homes.cx(home).into_iter().for_each(|it| it.route_waits.advance(batch));
        while let Some((subacks, outcome)) =
            self.homes.cx(home).and_then(|it| it.route_waits.next_subacks(batch, outcome))
        {
            for pending in subacks {
                let key = pending.key;
                if self.homes.slot(key).is_some() {
                    self.guarded(key, |it| {
                        it.handle(key, |cx| subscribe::on_routes(cx, pending, outcome))
                    });
                } else if let Some(home) = self.homes.cx(home) {
                    for (_, filter) in &pending.added {
                        home.tentative.grant(&(key, filter.clone()));
                    }
                    pending.end_without_slot(outcome);
                }
            }
        }
    }

    /// Handles the result of a journal write, and releases the acknowledgements, client output and
    /// messages for other homes that waited for that write.
    pub(super) fn on_stored(&mut self, home: HomeKey, stored: Stored) {
        let (batch, Some(it)) = (stored.batch, self.homes.get_mut(home)) else { return };
        let outcome = it.cx.store.confirm(stored, &mut it.slots, &it.cx.shared.clients);
        while let Some(released) =
            self.homes.get_mut(home).and_then(|it| it.cx.store.next_released())
        {
            match released {
                Released::Tickets(tickets) => {
                    for ticket in tickets {
                        self.release(ticket, outcome);
                    }
                }
                Released::Output(key) => _ = self.handle(key, |cx| sending::on_stored(cx, batch)),
                Released::Peers(batches) => self.forward(batches),
                Released::RefusedPeers(batches) => {
                    for ticket in batches.iter().flat_map(PeerBatch::awaited) {
                        self.release(ticket, Outcome::Refused(BUSY));
                    }
                }
            }
        }
    }

    pub(super) fn on_external(&mut self, tickets: &[u32], outcomes: Option<&Outcomes>) {
        if outcomes.is_none() && self.cx.shared.stop.has_begun() {
            // During shutdown, the messages' destination may stop just before this worker. Leave
            // the publishers without an acknowledgement instead of refusing their messages.
            return;
        }
        for (index, ticket) in tickets.iter().enumerate() {
            if *ticket != NO_TICKET {
                // If `outcomes` is `None`, the destination is gone, so refuse the messages.
                let gone = Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR);
                let outcome = outcomes.map_or(gone, |outcomes| outcomes.get(index));
                self.release(*ticket, outcome);
            }
        }
    }

    fn send_control(&mut self) {
        for key in self.cx.outbox.take_control() {
            self.guarded(key, |worker| worker.handle(key, control::send));
        }
    }
}
