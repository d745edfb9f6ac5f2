//! Messages from another node. They have been routed there, so they go to local sessions only.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use spanmq_session::codec::{BurstRest, CodecError, MessageReader};
use spanmq_session::{Message, QoS};
use spanmq_state::NodeId;
use spanmq_topic::{SharedFilter, TopicFilter};

use super::Worker;
use super::mail::{Delivery, DeliveryRest, TicketAddress};
use super::ticket::{Matched, Owner};
use crate::ports::{Done, Outcome, Outcomes, PeerMessage};

impl Worker {
    pub(super) fn on_peer_batch(
        &mut self,
        from: NodeId,
        forwards: Vec<PeerMessage>,
        done: Done<Outcomes>,
    ) {
        #[cfg(feature = "mutants")]
        let forwards = reordered(forwards);
        let (messages, bytes) = PeerMessage::measure(&forwards);
        self.mailbox().release(messages, bytes);
        let batch = self.open_batch(messages, done);
        let (mut reader, mut index) = (MessageReader::new(self.now), 0);
        for forward in &forwards {
            let arrival = Arrival { from, forward, batch, index };
            index += forward.messages();
            match reader.read(&forward.record) {
                Ok(first) => self.take_from_peer(arrival, first),
                Err(error) => self.refuse_unread(batch, arrival.index..index, &error),
            }
        }
        self.close_batch(batch);
    }

    /// Delivers a message, and the rest of its burst.
    fn take_from_peer(&mut self, mut arrival: Arrival<'_>, mut first: Message) {
        first.repeated |= arrival.forward.is_repeated;
        let (first, end) = (Arc::new(first), arrival.index + arrival.forward.messages());
        // The whole burst is here already, so it is not for whoever subscribes meanwhile.
        let workers = self.workers_for(&first.topic);
        let PeerMessage { rest, plain, groups, .. } = arrival.forward;
        if let Some(rest) = rest
            && workers.is_power_of_two()
            && *plain
            && groups.is_empty()
            && !self.shared.late_messages.any()
            && rest.all_topics(|topic| self.workers_for(topic) == workers)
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
            let workers = if is_same { workers } else { self.workers_for(&message.topic) };
            self.deliver_from_peer(arrival, &message, workers);
        }
    }

    /// Passes a burst to the only worker that may have subscribers. That one decodes it, so the memory
    /// of its messages never changes threads.
    fn pass_burst(
        &mut self,
        arrival: Arrival<'_>,
        first: Arc<Message>,
        rest: &BurstRest,
        worker: u16,
    ) {
        let Arrival { forward, batch, index, .. } = arrival;
        let all = index..index + forward.messages();
        // QoS 0 has no tickets, as in `deliver_from_peer`.
        let (awaited, others) = if first.qos.is_acknowledged() { (all, 0..0) } else { (0..0, all) };
        let owners = awaited.map(|index| Owner::of_peer(batch, index));
        if worker == self.id {
            self.deliver_burst(&first, rest, owners);
        } else {
            let tickets = owners.map(|owner| self.tickets.open_matched(owner));
            let mut tickets = tickets.map(|ticket| TicketAddress { worker: self.id, ticket });
            let (ticket, tickets) = (tickets.next(), tickets.collect());
            let (count, bytes) = (rest.count, first.payload.len() + rest.bytes.len());
            // A copy: a part of the frame would keep all of it, which the mailbox does not count.
            let messages = BurstRest { count, bytes: Bytes::copy_from_slice(&rest.bytes) };
            let rest = Some(Box::new(DeliveryRest { messages, tickets }));
            let delivery = Delivery { message: first, group: None, passed: 0, ticket, rest };
            self.outbox.deliver(worker, delivery);
            self.count_mail(1 + count, bytes);
        }
        others.for_each(|index| self.answer_outer(batch, Some((index, Outcome::Held))));
    }

    /// Gives a burst that is known to be readable to the plain subscribers of this worker. `owners` wait
    /// for its messages, if anybody does.
    pub(super) fn deliver_burst(
        &mut self,
        first: &Arc<Message>,
        rest: &BurstRest,
        mut owners: impl Iterator<Item = Owner>,
    ) {
        // The message whose topic `matches` are for.
        let mut matched: Option<Arc<Message>> = None;
        let mut matches = std::mem::take(&mut self.scratch.matches);
        let later = rest.messages(first).map(|it| Arc::new(it.expect("`all_topics` has read it")));
        for message in std::iter::once(first.clone()).chain(later) {
            let is_new = matched.as_ref().is_none_or(|it| it.topic != message.topic);
            if is_new {
                self.scratch.matches = matches;
                matches = self.plain_matches(&message);
            }
            let ticket = owners.next().map(|owner| self.tickets.open(owner));
            self.note_live(&message);
            for (slot, options) in &matches {
                self.deliver_one(*slot, &message, options, ticket);
            }
            if let Some(ticket) = ticket {
                self.release(ticket, Matched::of(!matches.is_empty()).outcome());
            }
            if self.count_mail(1, message.payload.len()) {
                // The end of a tick can close sessions.
                matched = None;
            } else if is_new {
                matched = Some(message);
            }
        }
        self.scratch.matches = matches;
    }

    fn deliver_from_peer(&mut self, arrival: Arrival<'_>, message: &Arc<Message>, workers: u64) {
        let Arrival { from, forward, batch, index } = arrival;
        // Without a ticket, as on the publisher's node: if one worker had no room, the peer would send it
        // again for the others too.
        if message.qos == QoS::AtMostOnce && forward.groups.is_empty() {
            let met = Matched::of(forward.plain && self.route_to_workers(message, workers, None));
            self.answer_outer(batch, Some((index, met.outcome())));
            self.count_mail(1, message.payload.len());
            return;
        }
        let ticket = self.tickets.open(Owner::of_peer(batch, index));
        let is_taken = forward.plain && self.route_to_workers(message, workers, Some(ticket));
        let mut met = Matched::of(is_taken);
        if forward.plain && self.shared.late_messages.any() {
            met = met.max(Matched::of(self.take_late_message(from, message, ticket)));
        }
        for (group, filter) in &forward.groups {
            // Only members here: the publisher's node has picked this one.
            let Ok(filter) = TopicFilter::new(filter.as_str()) else { continue };
            let filter = Arc::new(SharedFilter { group: group.as_str().into(), filter });
            met = met.max(self.route_group_here(message, &filter, Some(ticket)));
        }
        self.release(ticket, met.outcome());
        self.count_mail(1, message.payload.len());
    }

    fn refuse_unread(&mut self, batch: u32, indexes: Range<usize>, error: &CodecError) {
        tracing::error!(%error, "a peer forwarded a message that we cannot read");
        for index in indexes {
            self.answer_outer(batch, Some((index, Outcome::Refused(0x99))));
        }
    }
}

/// How a message has come, and its place in the batch that waits for its outcome.
#[derive(Clone, Copy)]
struct Arrival<'a> {
    from: NodeId,
    forward: &'a PeerMessage,
    batch: u32,
    index: usize,
}

/// A planted bug: what came in one frame is delivered last first.
#[cfg(feature = "mutants")]
fn reordered(mut forwards: Vec<PeerMessage>) -> Vec<PeerMessage> {
    let mut reverse = || fail::fail_point!("mutant::reordered", |_| forwards.reverse());
    reverse();
    forwards
}
