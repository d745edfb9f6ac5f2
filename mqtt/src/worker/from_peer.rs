//! Handles messages from another node or worker. That has routed them, so they go to one home's
//! sessions only.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use spanmq_reason_code::ReasonCode;
use spanmq_session::codec::{BurstRest, CodecError, MessageReader};
use spanmq_session::{Message, QoS};
use spanmq_topic::{SharedFilter, TopicFilter};

use super::Worker;
use super::mail::{Delivery, DeliveryRest, HomeKey, Mail, TicketAddress};
use super::ticket::{HOME_LEFT, Matched, Owner};
use crate::mailbox::Mailbox;
use crate::ports::{Done, Outcome, Outcomes, PeerMessage, StoredWrite};

impl Worker {
    /// Handles a batch of deliveries from another worker of this node.
    pub(super) fn on_deliveries(&mut self, batch: Vec<Delivery>) {
        let (messages, bytes) = Delivery::measure(&batch);
        self.cx.mailbox().release(messages, bytes);
        let mut batch = batch.into_iter();
        while let Some(delivery) = batch.next() {
            // The messages are in the cache of another core.
            spanmq_session::prefetch(batch.as_slice().iter().map(|it| &*it.message));
            let home = delivery.home;
            if self.homes.get(home).is_none() {
                delivery
                    .tickets()
                    .for_each(|it| self.cx.outbox.answer(it.worker, it.ticket, HOME_LEFT));
                continue;
            }
            if let Some(rest) = &delivery.rest {
                let owners = delivery.tickets().map(Owner::Worker);
                self.deliver_burst(home, &delivery.message, &rest.messages, owners);
                continue;
            }
            let Delivery { message, group, passed, ticket, .. } = delivery;
            let ticket = ticket.map(|address| self.cx.tickets.open(Owner::Worker(address)));
            let met = self.in_home(home, |it, worker| match &group {
                None => Matched::of(it.deliver(worker, &message, ticket)),
                Some(filter) => it.deliver_group(worker, &message, (filter, passed), ticket),
            });
            if let Some(ticket) = ticket {
                self.release(ticket, met.map_or(HOME_LEFT, Matched::outcome));
            }
            self.count_mail(1, message.payload.len());
        }
    }

    pub(super) fn on_peer_batch(
        &mut self,
        home: HomeKey,
        forwards: Vec<PeerMessage>,
        done: Done<Outcomes>,
    ) {
        #[cfg(feature = "mutants")]
        let forwards = reordered(forwards);
        let (messages, bytes) = PeerMessage::measure(&forwards);
        self.cx.mailbox().release(messages, bytes);
        if self.homes.get(home).is_none() {
            return;
        }
        let mut reader = MessageReader::new(self.cx.now);
        let mut read = |forward: &PeerMessage| {
            let first = reader.read(&forward.record)?;
            Ok(Arc::new(Message { repeated: first.repeated || forward.is_repeated, ..first }))
        };
        let mut first = forwards.first().map(&mut read);
        if let ([forward], Some(Ok(message))) = (&forwards[..], &first)
            && let Some(mailbox) = self.reserve_only_worker(home, forward, message)
        {
            return mailbox.send(Mail::DeliverAlone { home, message: message.clone(), done });
        }
        let (batch, mut index) = (self.cx.tickets.open_batch(messages, done), 0);
        for forward in &forwards {
            let arrival = Arrival { home, forward, batch, index };
            index += forward.messages();
            match first.take().unwrap_or_else(|| read(forward)) {
                Ok(first) => self.take_from_peer(arrival, first),
                Err(error) => self.refuse_unread(batch, arrival.index..index, &error),
            }
        }
        self.flush_for_markers(&forwards);
        self.cx.tickets.close_batch(batch);
    }

    /// If a single QoS 1 or 2 message has subscribers on one other worker only, reserves room for it in
    /// that worker's mailbox. That worker can then answer the peer itself, without waking this one.
    fn reserve_only_worker(
        &mut self,
        home: HomeKey,
        forward: &PeerMessage,
        message: &Message,
    ) -> Option<&Mailbox<Mail>> {
        let is_plain = forward.plain && forward.groups.is_empty() && forward.rest.is_none();
        if !is_plain || !message.qos.is_acknowledged() {
            return None;
        }
        let workers =
            Some(self.workers_for(home, &message.topic)).filter(|it| it.is_power_of_two())?;
        let worker = workers.trailing_zeros() as u16;
        let mailbox = self.cx.shared.workers.get(usize::from(worker))?;
        // The message must not overtake the deliveries that wait for the end of the tick.
        let may_pass = worker != self.cx.id && !self.cx.outbox.has_deliveries_for(worker);
        (may_pass && mailbox.reserve(1, message.payload.len())).then_some(mailbox)
    }

    /// Delivers `$SYS` values to the subscribers whose client is connected to `node`, or to all.
    pub(crate) fn deliver_sys(&mut self, messages: &[Arc<Message>], node: Option<&Arc<str>>) {
        let homes = self.local.keys();
        for message in messages {
            for home in &homes {
                self.in_home(*home, |it, worker| it.deliver_sys(worker, message, node));
                self.count_mail(1, message.payload.len());
            }
        }
    }

    /// Handles retained writes that this node has stored, and that a subscriber may lack.
    pub(crate) fn on_stored_writes(&mut self, writes: &[StoredWrite]) {
        for partition in self.homes.iter_mut().filter(|it| it.cx.is_running) {
            writes.iter().for_each(|write| partition.on_stored_write(&mut self.cx, write));
        }
    }

    /// Handles [`Mail::DeliverAlone`].
    pub(super) fn deliver_alone(
        &mut self,
        home: HomeKey,
        message: &Arc<Message>,
        done: Done<Outcomes>,
    ) {
        self.cx.mailbox().release(1, message.payload.len());
        if self.homes.get(home).is_none() {
            return;
        }
        let batch = self.cx.tickets.open_batch(1, done);
        let ticket = self.cx.tickets.open(Owner::of_peer(batch, 0));
        self.cx.tickets.close_batch(batch);
        self.in_home(home, |it, worker| it.deliver(worker, message, Some(ticket)));
        // A subscriber matched when the message was routed.
        self.release(ticket, Outcome::Held);
        self.count_mail(1, message.payload.len());
    }

    /// Delivers a message from a peer, followed by the rest of its burst.
    fn take_from_peer(&mut self, mut arrival: Arrival<'_>, first: Arc<Message>) {
        let (home, end) = (arrival.home, arrival.index + arrival.forward.messages());
        // Find the workers with subscribers up front, not before each delivery: the whole burst has
        // arrived, so clients that subscribe later need not receive it.
        let workers = self.workers_for(home, &first.topic);
        let PeerMessage { rest, plain, groups, .. } = arrival.forward;
        if let Some(rest) = rest
            && workers.is_power_of_two()
            && *plain
            && groups.is_empty()
            && rest.all_topics(|topic| self.workers_for(home, topic) == workers)
        {
            let worker = workers.trailing_zeros() as u16;
            return self.pass_burst(arrival, first, rest, worker);
        }
        self.deliver_from_peer(arrival, &first, workers);
        let Some(rest) = rest else { return };
        for message in rest.messages(&first) {
            arrival.index += 1;
            let message = match message {
                Ok(message) => Arc::new(message),
                Err(error) => return self.refuse_unread(arrival.batch, arrival.index..end, &error),
            };
            let is_same = message.topic == first.topic;
            let workers = if is_same { workers } else { self.workers_for(home, &message.topic) };
            self.deliver_from_peer(arrival, &message, workers);
        }
    }

    /// Passes a burst to the only worker that may have subscribers. That worker decodes it, so the
    /// messages are allocated and freed on the same thread.
    fn pass_burst(
        &mut self,
        arrival: Arrival<'_>,
        first: Arc<Message>,
        rest: &BurstRest,
        worker: u16,
    ) {
        let Arrival { home, forward, batch, index } = arrival;
        let all = index..index + forward.messages();
        // Await the outcomes of QoS 1 and 2 only, so that the peer never resends QoS 0.
        let (awaited, others) = if first.qos.is_acknowledged() { (all, 0..0) } else { (0..0, all) };
        let owners = awaited.map(|index| Owner::of_peer(batch, index));
        if worker == self.cx.id {
            self.deliver_burst(home, &first, rest, owners);
        } else {
            let tickets = owners.map(|owner| self.cx.tickets.open_matched(owner));
            let mut tickets = tickets.map(|ticket| TicketAddress { worker: self.cx.id, ticket });
            let (ticket, tickets) = (tickets.next(), tickets.collect());
            let (count, bytes) = (rest.count, first.payload.len() + rest.bytes.len());
            // Copy the burst's bytes: a slice would keep the whole frame in memory, while only the
            // slice would count against the size limit of the other worker's mailbox.
            let messages = BurstRest { count, bytes: Bytes::copy_from_slice(&rest.bytes) };
            let rest = Some(Box::new(DeliveryRest { messages, tickets }));
            let delivery = Delivery { home, message: first, group: None, passed: 0, ticket, rest };
            self.cx.outbox.deliver(worker, delivery);
            self.count_mail(1 + count, bytes);
        }
        others.for_each(|index| self.cx.tickets.answer_batch(batch, index, Outcome::Held));
    }

    /// Delivers a validated burst to this worker's non-shared subscribers. `owners` yields who
    /// waits for each message's outcome, and is empty for QoS 0.
    pub(super) fn deliver_burst(
        &mut self,
        home: HomeKey,
        first: &Arc<Message>,
        rest: &BurstRest,
        mut owners: impl Iterator<Item = Owner>,
    ) {
        // The message for whose topic `matches` was computed.
        let mut matched: Option<Arc<Message>> = None;
        let mut matches = std::mem::take(&mut self.cx.scratch.matches);
        let later = rest.messages(first).map(|it| Arc::new(it.expect("`all_topics` has read it")));
        for message in std::iter::once(first.clone()).chain(later) {
            let is_new = matched.as_ref().is_none_or(|it| it.topic != message.topic);
            let Some(partition) = self.homes.get_mut(home) else { break };
            if is_new {
                self.cx.scratch.matches = matches;
                matches = partition.matches(&mut self.cx, &message);
            }
            let ticket = owners.next().map(|owner| self.cx.tickets.open(owner));
            partition.deliver_live(&mut self.cx, &matches, &message, ticket);
            if let Some(ticket) = ticket {
                self.release(ticket, Matched::of(!matches.is_empty()).outcome());
            }
            if self.count_mail(1, message.payload.len()) {
                // Forget the cached subscribers: `count_mail` ended the tick, which can close
                // sessions.
                matched = None;
            } else if is_new {
                matched = Some(message);
            }
        }
        self.cx.scratch.matches = matches;
        for owner in owners {
            let ticket = self.cx.tickets.open(owner);
            self.release(ticket, HOME_LEFT);
        }
    }

    fn deliver_from_peer(&mut self, arrival: Arrival<'_>, message: &Arc<Message>, workers: u64) {
        let Arrival { home, forward, batch, index } = arrival;
        // QoS 0 gets no ticket, as on the publisher's node. Otherwise one worker's full mailbox
        // would make the peer resend the message, duplicating it for the other workers.
        if message.qos == QoS::AtMostOnce && forward.groups.is_empty() {
            let met = Matched::of(forward.plain && self.route_to(home, workers, message, None));
            self.cx.tickets.answer_batch(batch, index, met.outcome());
            self.count_mail(1, message.payload.len());
            return;
        }
        let ticket = self.cx.tickets.open(Owner::of_peer(batch, index));
        let is_taken = forward.plain && self.route_to(home, workers, message, Some(ticket));
        let mut met = Matched::of(is_taken);
        for (group, filter) in &forward.groups {
            // Choose among local members only: the publisher's node has already picked this home.
            let Ok(filter) = TopicFilter::new(filter.as_str()) else { continue };
            let filter = Arc::new(SharedFilter { group: group.as_str().into(), filter });
            met = met.max(
                self.in_home(home, |it, worker| {
                    it.route_group(worker, message, &filter, Some(ticket))
                })
                .unwrap_or(Matched::Nobody),
            );
        }
        self.release(ticket, met.outcome());
        self.count_mail(1, message.payload.len());
    }

    fn workers_for(&mut self, home: HomeKey, topic: &str) -> u64 {
        self.in_home(home, |it, worker| it.workers_for(worker, topic)).unwrap_or(0)
    }

    fn route_to(
        &mut self,
        home: HomeKey,
        workers: u64,
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) -> bool {
        self.in_home(home, |it, worker| it.route_to(worker, workers, message, ticket)) == Some(true)
    }

    fn refuse_unread(&mut self, batch: u32, indexes: Range<usize>, error: &CodecError) {
        tracing::error!(%error, "cannot decode a message forwarded by a peer");
        let unreadable = Outcome::Refused(ReasonCode::PAYLOAD_FORMAT_INVALID);
        for index in indexes {
            self.cx.tickets.answer_batch(batch, index, unreadable);
        }
    }
}

/// A message from a peer, and its position in the batch of messages whose
/// outcomes are reported back together.
#[derive(Clone, Copy)]
struct Arrival<'a> {
    home: HomeKey,
    forward: &'a PeerMessage,
    batch: u32,
    index: usize,
}

/// A deliberate bug for mutation testing: delivers the messages of a frame in reverse order.
#[cfg(feature = "mutants")]
fn reordered(mut forwards: Vec<PeerMessage>) -> Vec<PeerMessage> {
    let mut reverse = || fail::fail_point!("mutant::reordered", |_| forwards.reverse());
    reverse();
    forwards
}
