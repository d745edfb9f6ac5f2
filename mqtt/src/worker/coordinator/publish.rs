//! Passes published messages to the router, and the outcome of each completed ticket to its owner.

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_queue::lane_of;
use spanmq_session::Message;
use spanmq_state::Epoch;
use spanmq_trace::Kind;

use crate::ports::{Done, Outcome, Outcomes, UNCLAIMED};
use crate::worker::handlers::answers;
use crate::worker::mail::HomeKey;
use crate::worker::peer_batch::PeerBatch;
use crate::worker::router::{Admission, Waited, retained_sync};
use crate::worker::source::Source;
use crate::worker::ticket::{HOME_LEFT, Matched, NO_TICKET, Owner};
use crate::worker::{Worker, top, trace};

impl Worker {
    /// Publishes one message. `owner` receives the outcome once all destinations have answered.
    /// `epoch` is that of the publisher's session, and matters only for a retained message.
    #[inline(always)] // Spares each publish a copy of its owner.
    pub(crate) fn publish(
        &mut self,
        message: &Arc<Message>,
        epoch: Epoch,
        source: &Source,
        owner: Option<Owner>,
    ) {
        if retained_sync::is_initial(message) {
            return self.publish_initial(message, epoch, source, owner);
        }
        let ticket = owner.map(|owner| self.cx.tickets.open(owner));
        if spanmq_trace::is_on() {
            self.traced.received(message, ticket);
        }
        if spanmq_trace::top::is_on() {
            top::published(message, source);
        }
        match self.router.admit(&mut self.cx, &mut self.homes, (message, epoch), source, ticket) {
            Admission::Route => self.route_and_release(message, source, ticket),
            Admission::Wait => {}
            Admission::End(outcome) => ticket.into_iter().for_each(|it| self.release(it, outcome)),
        }
    }

    /// Publishes a site's initial value if this cluster lacks it, and otherwise only acknowledges it.
    #[cold]
    fn publish_initial(
        &mut self,
        message: &Message,
        epoch: Epoch,
        source: &Source,
        owner: Option<Owner>,
    ) {
        if let Some(message) = retained_sync::wanted(&*self.cx.shared.ports.link_in, message) {
            return self.publish(&message, epoch, source, owner);
        }
        if spanmq_trace::top::is_on() {
            top::published(message, source);
        }
        self.cx.shared.metrics.publishes_unmatched.inc();
        if let Some(owner) = owner {
            let ticket = self.cx.tickets.open(owner);
            self.release(ticket, Outcome::NoSubscribers);
        }
    }

    /// Publishes a batch from another component of this node.
    pub(super) fn publish_batch(
        &mut self,
        home: Option<HomeKey>,
        messages: Vec<Arc<Message>>,
        done: Done<Outcomes>,
    ) {
        let bytes = messages.iter().map(|message| message.payload.len()).sum();
        self.cx.mailbox().release(messages.len(), bytes);
        let batch = self.cx.tickets.open_batch(messages.len(), done);
        for (index, message) in messages.iter().enumerate() {
            let index = u32::try_from(index).unwrap_or(u32::MAX);
            let source = Source::new(home, lane_of(&message.from));
            let owner = Owner::Batch { batch, index, is_publisher: true, pass: None };
            let dated = message.retain.then(|| self.cx.date_relayed(message)).flatten();
            self.publish(dated.as_ref().unwrap_or(message), UNCLAIMED, &source, Some(owner));
        }
        self.cx.tickets.close_batch(batch);
    }

    pub(super) fn route_and_release(
        &mut self,
        message: &Arc<Message>,
        source: &Source,
        ticket: Option<u32>,
    ) {
        let met = match self.router.route(&mut self.cx, &mut self.homes, message, source, ticket) {
            Ok(met) => met,
            Err(code) => {
                return ticket.into_iter().for_each(|it| self.release(it, Outcome::Refused(code)));
            }
        };
        if let Some(ticket) = ticket {
            self.release(ticket, met.outcome());
        }
        if met == Matched::Nobody {
            self.cx.shared.metrics.publishes_unmatched.inc();
            if spanmq_trace::is_on() {
                trace::message(message, Kind::NoSubscriber, None);
            }
        }
        // Wills, events and API messages can come in bursts. `on_packets` counts those of clients.
        if source.publisher.is_none() {
            self.count_held(message.payload.len());
        }
    }

    /// Routes or refuses the messages whose wait for the lease has ended.
    pub(super) fn recheck_lease(&mut self, now: Instant) {
        while let Some((it, refusal)) = self.router.next_after_lease(&mut self.cx, &self.homes, now)
        {
            if let Some(outcome) = refusal {
                self.release(it.ticket, outcome);
            } else {
                self.route_and_release(&it.message, &it.source, Some(it.ticket));
                self.count_held(it.message.payload.len());
            }
        }
    }

    /// Sends batches for other homes: to their queues, or directly if this node serves them.
    pub(super) fn forward(&mut self, batches: Vec<PeerBatch>) {
        for batch in batches {
            let Some((home, batch)) = self.router.forward(&mut self.cx, &self.homes, batch) else {
                continue;
            };
            self.cx.flusher.arm();
            let mut tickets = batch.tickets.into_iter();
            for waited in batch.forwards.into_iter().map(Waited::new) {
                for message in waited.messages() {
                    let ticket = tickets.next().filter(|it| *it != NO_TICKET);
                    let (cx, homes) = (&mut self.cx, &mut self.homes);
                    let outcome =
                        self.router.send_waited(cx, homes, (home, &waited), &message, ticket);
                    ticket.into_iter().for_each(|it| self.release(it, outcome));
                    self.count_held(message.payload.len());
                }
            }
        }
    }

    /// Records one destination's outcome, and notifies the ticket's owner after the last one.
    pub(super) fn release(&mut self, ticket: u32, outcome: Outcome) {
        let Some((owner, outcome)) = self.cx.tickets.release(ticket, outcome) else { return };
        self.traced.end(ticket, outcome);
        let (cx, homes) = (&mut self.cx, &mut self.homes);
        match owner {
            Owner::Nobody => {}
            Owner::Flow { .. } if outcome == HOME_LEFT => {}
            Owner::Flow { key, flow } => {
                _ = homes.handle(cx, key, |cx| answers::answer_flow(cx, flow, outcome))
            }
            Owner::Worker(address) => cx.outbox.answer(address.worker, address.ticket, outcome),
            Owner::Batch { batch, index, .. } => {
                cx.tickets.answer_batch(batch, index as usize, outcome)
            }
            Owner::Direct { index } => {
                if let Some(ticket) = self.router.confirm(index) {
                    self.release(ticket, outcome);
                }
            }
            Owner::GroupDispatch { index } => {
                if let Some((ticket, outcome)) =
                    self.router.on_dispatched(cx, homes, index, outcome)
                {
                    self.release(ticket, outcome);
                }
            }
            Owner::Redelivery { home, index } => {
                homes.get_mut(home).into_iter().for_each(|it| it.on_redelivered(cx, index, outcome))
            }
            Owner::Stranded { home, index } => homes
                .get_mut(home)
                .into_iter()
                .for_each(|it| it.on_stranded_passed(cx, index, outcome)),
            Owner::Leftover { home, index } => homes
                .get_mut(home)
                .into_iter()
                .for_each(|it| it.on_leftover_routed(cx, index, outcome)),
            Owner::Will { index } => self.wills.on_published(cx, homes, index, outcome),
        }
    }
}
