//! Gives messages from another node to the sessions of one home, for which that node has routed them.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use spanmq_reason_code::ReasonCode;
use spanmq_session::codec::{BurstRest, CodecError};
use spanmq_session::{Message, QoS};
use spanmq_topic::{SharedFilter, TopicFilter};
use spanmq_trace::{Cause, Kind};

use super::context::WorkerCx;
use super::mail::{Delivery, DeliveryRest, HomeKey, Mail, TicketAddress};
use super::partition::{Partition, Partitions};
use super::ticket::{Matched, Owner, Tickets};
use super::trace;
use crate::mailbox::Mailbox;
use crate::passes::PassId;
use crate::ports::{Done, Outcome, Outcomes, PeerMessage};

/// A message from a peer, and its position in the batch of messages whose outcomes are reported back
/// together.
#[derive(Clone, Copy)]
pub(super) struct Arrival<'a> {
    pub(super) home: HomeKey,
    pub(super) forward: &'a PeerMessage,
    pub(super) batch: u32,
    pub(super) index: usize,
}

impl<'a> Arrival<'a> {
    /// The positions in the batch of this message and of the rest of its burst.
    pub(super) fn indexes(self) -> Range<usize> {
        self.index..self.index + self.forward.messages()
    }

    /// Bit mask of the workers that may have subscriptions that match `topic`.
    #[inline]
    pub(super) fn workers_for(self, worker: &WorkerCx, homes: &mut Partitions, topic: &str) -> u64 {
        homes.get_mut(self.home).map_or(0, |it| it.workers_for(worker, topic))
    }

    /// The rest of the burst and the only worker that may have subscribers for any of its messages.
    /// `workers` is the mask for the first message.
    #[inline]
    pub(super) fn burst_for_one(
        self,
        worker: &WorkerCx,
        homes: &mut Partitions,
        workers: u64,
    ) -> Option<(&'a BurstRest, u16)> {
        let PeerMessage { rest, plain, groups, .. } = self.forward;
        let rest: &BurstRest = rest.as_ref()?;
        let is_for_one = workers.is_power_of_two()
            && *plain
            && groups.is_empty()
            && rest.all_topics(|topic| self.workers_for(worker, homes, topic) == workers);
        is_for_one.then_some((rest, workers.trailing_zeros() as u16))
    }

    /// Who waits for the outcome of each message of the burst. Nobody does for QoS 0, so that the
    /// peer never resends it.
    pub(super) fn owners(self, qos: QoS) -> impl Iterator<Item = Owner> {
        let awaited = if qos.is_acknowledged() { self.indexes() } else { 0..0 };
        let (batch, pass) = (self.batch, self.forward.pass);
        awaited.map(move |index| Owner::of_peer(batch, index, pass))
    }

    /// Answers the messages of the burst that have no [owner](Self::owners).
    pub(super) fn answer_unawaited(self, tickets: &mut Tickets, qos: QoS) {
        if !qos.is_acknowledged() {
            self.indexes().for_each(|index| tickets.answer_batch(self.batch, index, Outcome::Held));
        }
    }

    /// Passes the burst to another worker. That worker decodes it, so the messages are allocated and
    /// freed on the same thread.
    pub(super) fn pass_burst(
        self,
        worker: &mut WorkerCx,
        first: Arc<Message>,
        rest: &BurstRest,
        to: u16,
    ) {
        let tickets = self.owners(first.qos).map(|owner| worker.tickets.open_matched(owner));
        let pass = self.forward.pass;
        let mut tickets = tickets.map(|ticket| TicketAddress { worker: worker.id, ticket, pass });
        let (ticket, tickets) = (tickets.next(), tickets.collect());
        // Copy the burst's bytes: a slice would keep the whole frame in memory, while only the
        // slice would count against the size limit of the other worker's mailbox.
        let messages = BurstRest { count: rest.count, bytes: Bytes::copy_from_slice(&rest.bytes) };
        let (home, rest) = (self.home, Some(Box::new(DeliveryRest { messages, tickets })));
        let delivery = Delivery { home, message: first, group: None, passed: 0, ticket, rest };
        worker.outbox.deliver(to, delivery);
    }

    /// Routes one message to the home's subscribers on `workers`, and to its shared groups.
    pub(super) fn deliver(
        self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        message: &Arc<Message>,
        workers: u64,
    ) {
        let Self { home, forward, batch, index } = self;
        let mut route = |worker: &mut WorkerCx, ticket| {
            let route = |it: &mut Partition| it.route_to(worker, workers, message, ticket);
            let is_matched = forward.plain && homes.get_mut(home).is_some_and(route);
            if forward.plain && !is_matched && !message.retain {
                trace::message(message, Kind::NotSent, Some(Cause::SubscriberLeft));
            }
            Matched::of(is_matched)
        };
        // QoS 0 gets no ticket, as on the publisher's node. Otherwise one worker's full mailbox
        // would make the peer resend the message, duplicating it for the other workers.
        if message.qos == QoS::AtMostOnce && forward.groups.is_empty() {
            let met = route(worker, None);
            return worker.tickets.answer_batch(batch, index, met.outcome());
        }
        let ticket = worker.tickets.open(Owner::of_peer(batch, index, forward.pass));
        let mut met = route(worker, Some(ticket));
        for (group, filter) in &forward.groups {
            // Choose among local members only: the publisher's node has already picked this home.
            let Ok(filter) = TopicFilter::new(filter.as_str()) else { continue };
            let filter = Arc::new(SharedFilter { group: group.as_str().into(), filter });
            if let Some(partition) = homes.get_mut(home) {
                met = met.max(partition.route_group(worker, message, &filter, Some(ticket)));
            }
        }
        worker.tickets.release_in_batch(ticket, met.outcome());
    }

    /// Refuses the messages from this one up to the position `end`, because they cannot be decoded.
    pub(super) fn refuse_unread(self, tickets: &mut Tickets, end: usize, error: &CodecError) {
        tracing::error!(%error, "cannot decode a message forwarded by a peer");
        let unreadable = Outcome::Refused(ReasonCode::PAYLOAD_FORMAT_INVALID);
        for index in self.index..end {
            tickets.answer_batch(self.batch, index, unreadable);
        }
    }
}

/// If a single QoS 1 or 2 message has subscribers on one other worker only, reserves room for it in
/// that worker's mailbox. That worker can then answer the peer itself, without waking this one.
pub(super) fn reserve_only_worker<'a>(
    worker: &'a WorkerCx,
    partition: &mut Partition,
    forward: &PeerMessage,
    message: &Message,
) -> Option<&'a Mailbox<Mail>> {
    let is_plain = forward.plain && forward.groups.is_empty() && forward.rest.is_none();
    if !is_plain || !message.qos.is_acknowledged() {
        return None;
    }
    let workers =
        Some(partition.workers_for(worker, &message.topic)).filter(|it| it.is_power_of_two())?;
    let only = workers.trailing_zeros() as u16;
    let mailbox = worker.shared.workers.get(usize::from(only))?;
    // The message must not overtake the deliveries that wait for the end of the tick.
    let may_pass = only != worker.id && !worker.outbox.has_deliveries_for(only);
    (may_pass && mailbox.reserve(1, message.payload.len())).then_some(mailbox)
}

/// Delivers the message of a [`Mail::DeliverAlone`].
pub(super) fn deliver_alone(
    worker: &mut WorkerCx,
    partition: &mut Partition,
    message: &Arc<Message>,
    pass: Option<PassId>,
    done: Done<Outcomes>,
) {
    let batch = worker.tickets.open_batch(1, done);
    let ticket = worker.tickets.open(Owner::of_peer(batch, 0, pass));
    worker.tickets.close_batch(batch);
    partition.deliver(worker, message, Some(ticket));
    // A subscriber matched when the message was routed.
    worker.tickets.release_in_batch(ticket, Outcome::Held);
}

/// A deliberate bug for mutation testing: delivers the messages of a frame in reverse order.
#[cfg(feature = "mutants")]
pub(super) fn reordered(mut forwards: Vec<PeerMessage>) -> Vec<PeerMessage> {
    let mut reverse = || fail::fail_point!("mutant::reordered", |_| forwards.reverse());
    reverse();
    forwards
}
