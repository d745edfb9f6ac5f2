//! Handles messages from another node. That node has routed them, so they go to local sessions
//! only.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use spanmq_reason_code::ReasonCode;
use spanmq_session::codec::{BurstRest, CodecError, MessageReader};
use spanmq_session::{Message, QoS};
use spanmq_topic::{SharedFilter, TopicFilter};

use super::Worker;
use super::mail::HomeKey;
use super::mail::{Delivery, DeliveryRest, Mail, TicketAddress};
use super::ticket::{Matched, Owner};
use crate::mailbox::Mailbox;
use crate::ports::{Done, Outcome, Outcomes, PeerMessage};

impl Worker {
    pub(super) fn on_peer_batch(
        &mut self,
        home: HomeKey,
        forwards: Vec<PeerMessage>,
        done: Done<Outcomes>,
    ) {
        #[cfg(feature = "mutants")]
        let forwards = reordered(forwards);
        let (messages, bytes) = PeerMessage::measure(&forwards);
        self.mailbox().release(messages, bytes);
        if self.homes.get(home).is_none() {
            return;
        }
        let mut reader = MessageReader::new(self.now);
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
        let (batch, mut index) = (self.tickets.open_batch(messages, done), 0);
        for forward in &forwards {
            let arrival = Arrival { home, forward, batch, index };
            index += forward.messages();
            match first.take().unwrap_or_else(|| read(forward)) {
                Ok(first) => self.take_from_peer(arrival, first),
                Err(error) => self.refuse_unread(batch, arrival.index..index, &error),
            }
        }
        self.flush_for_markers(&forwards);
        self.tickets.close_batch(batch);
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
        let mailbox = self.shared.workers.get(usize::from(worker))?;
        // The message must not overtake the deliveries that wait for the end of the tick.
        let may_pass = worker != self.id && !self.outbox.has_deliveries_for(worker);
        (may_pass && mailbox.reserve(1, message.payload.len())).then_some(mailbox)
    }

    /// Handles [`Mail::DeliverAlone`].
    pub(super) fn deliver_alone(
        &mut self,
        home: HomeKey,
        message: &Arc<Message>,
        done: Done<Outcomes>,
    ) {
        self.mailbox().release(1, message.payload.len());
        if self.homes.get(home).is_none() {
            return;
        }
        let batch = self.tickets.open_batch(1, done);
        let ticket = self.tickets.open(Owner::of_peer(batch, 0));
        self.tickets.close_batch(batch);
        self.deliver_plain(home, message, Some(ticket));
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
        if worker == self.id {
            self.deliver_burst(home, &first, rest, owners);
        } else {
            let tickets = owners.map(|owner| self.tickets.open_matched(owner));
            let mut tickets = tickets.map(|ticket| TicketAddress { worker: self.id, ticket });
            let (ticket, tickets) = (tickets.next(), tickets.collect());
            let (count, bytes) = (rest.count, first.payload.len() + rest.bytes.len());
            // Copy the burst's bytes: a slice would keep the whole frame in memory, while only the
            // slice would count against the size limit of the other worker's mailbox.
            let messages = BurstRest { count, bytes: Bytes::copy_from_slice(&rest.bytes) };
            let rest = Some(Box::new(DeliveryRest { messages, tickets }));
            let delivery = Delivery { home, message: first, group: None, passed: 0, ticket, rest };
            self.outbox.deliver(worker, delivery);
            self.count_mail(1 + count, bytes);
        }
        others.for_each(|index| self.tickets.answer_batch(batch, index, Outcome::Held));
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
        let mut matches = std::mem::take(&mut self.scratch.matches);
        let later = rest.messages(first).map(|it| Arc::new(it.expect("`all_topics` has read it")));
        for message in std::iter::once(first.clone()).chain(later) {
            let is_new = matched.as_ref().is_none_or(|it| it.topic != message.topic);
            if is_new {
                self.scratch.matches = matches;
                matches = self.plain_matches(home, &message);
            }
            let ticket = owners.next().map(|owner| self.tickets.open(owner));
            if !matches.is_empty() && self.admit_live(home, &message) {
                for (slot, options) in &matches {
                    self.deliver_one((home, *slot), &message, options, ticket);
                }
            }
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
        self.scratch.matches = matches;
    }

    fn deliver_from_peer(&mut self, arrival: Arrival<'_>, message: &Arc<Message>, workers: u64) {
        let Arrival { home, forward, batch, index } = arrival;
        // QoS 0 gets no ticket, as on the publisher's node. Otherwise one worker's full mailbox
        // would make the peer resend the message, duplicating it for the other workers.
        if message.qos == QoS::AtMostOnce && forward.groups.is_empty() {
            let met =
                Matched::of(forward.plain && self.route_to_workers((home, workers), message, None));
            self.tickets.answer_batch(batch, index, met.outcome());
            self.count_mail(1, message.payload.len());
            return;
        }
        let ticket = self.tickets.open(Owner::of_peer(batch, index));
        let is_taken =
            forward.plain && self.route_to_workers((home, workers), message, Some(ticket));
        let mut met = Matched::of(is_taken);
        for (group, filter) in &forward.groups {
            // Choose among local members only: the publisher's node has already picked this home.
            let Ok(filter) = TopicFilter::new(filter.as_str()) else { continue };
            let filter = Arc::new(SharedFilter { group: group.as_str().into(), filter });
            met = met.max(self.route_group_in(home, message, &filter, Some(ticket)));
        }
        self.release(ticket, met.outcome());
        self.count_mail(1, message.payload.len());
    }

    fn refuse_unread(&mut self, batch: u32, indexes: Range<usize>, error: &CodecError) {
        tracing::error!(%error, "cannot decode a message forwarded by a peer");
        let unreadable = Outcome::Refused(ReasonCode::PAYLOAD_FORMAT_INVALID);
        for index in indexes {
            self.tickets.answer_batch(batch, index, unreadable);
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
