//! Ends a tick by sending the collected output in one batch per destination.

use spanmq_clock::Instant;

use crate::ports::Outcome;
use crate::worker::Worker;
use crate::worker::close_reason::Close;
use crate::worker::context::HomeCx;
use crate::worker::handlers::{backlog, control, sending};
use crate::worker::mail::{HomeKey, Mail};
use crate::worker::output::Output;
use crate::worker::v3_refusal::V3Refusal;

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
    pub(crate) fn count_mail(&mut self, messages: u32, bytes: usize) -> bool {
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
        if self.cx.surplus.is_due {
            self.settle_surplus();
        }
        // Propose retained writes first, so that later subscribes and connects are ordered after
        // them.
        self.cx.send_commands();
        // Apply route changes early, so that publishers on other workers see new subscribers.
        self.homes.for_listed(HomeCx::send_routes);
        self.for_listed(|it, home| it.router.route_leftovers(&mut it.cx, &mut it.homes, home));
        self.for_listed(Self::pass_overflow);
        for key in self.cx.outbox.take_control() {
            self.guarded(key, |worker| worker.handle(key, control::send));
        }
        let mut has_records = false;
        self.homes.for_listed(|it| has_records |= it.store.has_records());
        if !has_records {
            // Send deliveries to other workers early, so that they can start while this worker
            // writes to its sockets.
            self.cx.outbox.send_deliveries(&self.cx.shared);
            self.cx.outbox.send_answers(&self.cx.shared);
        }
        self.pump_dirty();
        if self.homes.serve_backlogs(&mut self.cx) {
            self.pump_dirty();
        }
        self.homes.unload_stored(&mut self.cx);
        self.homes.start_reads(&mut self.cx);
        self.cx.send_commands();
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
        if !self.cx.outbox.peers.is_empty() {
            let batches = self.cx.outbox.peers.take();
            self.forward(batches);
        }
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

    /// Lets the largest queues give way if the node's room has ended.
    #[cold]
    fn settle_surplus(&mut self) {
        let settled = self.homes.settle_surplus(&mut self.cx);
        for key in settled.ended {
            self.guarded(key, |worker| {
                // Other members of its groups would otherwise inherit the surplus, and end next.
                worker.handle(key, backlog::shed_before_close);
                worker.close(key, Close::out_of_room())
            });
        }
        let others = (0..).zip(&self.cx.shared.workers).filter(|(id, _)| *id != self.cx.id);
        for (_, mailbox) in others.filter(|_| settled.concerns_others) {
            mailbox.send(Mail::Task(Box::new(|worker| {
                worker.cx.surplus.is_due |= !worker.cx.surplus.listed.is_empty();
                worker.cx.flusher.arm();
            })));
        }
    }

    /// Closes the MQTT 3.x connections that had a publish refused, which that version cannot report.
    fn close_v3_refused(&mut self, home: HomeKey) {
        let Some(partition) = self.homes.get_mut(home).filter(|it| !it.cx.v3_refused.is_empty())
        else {
            return;
        };
        for V3Refusal { key, number, close } in partition.take_v3_refused(&mut self.cx) {
            self.guarded(key, |worker| worker.close_if(key, number, close));
        }
    }

    /// Passes on the QoS 0 messages of this tick that no group member in a home has taken.
    fn pass_overflow(&mut self, home: HomeKey) {
        let Some(groups) = self.homes.cx(home).map(|it| &mut it.groups) else { return };
        if groups.overflow.is_empty() && groups.unread.is_empty() {
            return;
        }
        let overflow = std::mem::take(&mut groups.overflow);
        for (message, address) in std::mem::take(&mut groups.unread) {
            self.router.pass_unread(&mut self.cx, &mut self.homes, home, (&message, &address));
        }
        for (message, filter, ticket) in overflow {
            self.router.pass_overflow(
                &mut self.cx,
                &mut self.homes,
                home,
                (&message, &filter),
                ticket,
            );
            if let Some(ticket) = ticket {
                self.release(ticket, Outcome::Held);
            }
        }
    }

    /// Sends a partition's QoS 2 publishes for other homes, or has its store gate hold them.
    fn send_gated(&mut self, home: HomeKey) {
        let Some(partition) = self.homes.get_mut(home).filter(|it| !it.cx.gated.is_empty()) else {
            return;
        };
        if let Some(batches) = partition.cx.store.hold_peers(partition.cx.gated.take()) {
            self.forward(batches);
        }
    }
}
