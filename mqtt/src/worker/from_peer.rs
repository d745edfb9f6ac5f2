//! Messages from another node. They have been routed there, so they go to local sessions only.

use std::ops::Range;
use std::sync::Arc;

use spanmq_session::codec::{CodecError, MessageReader};
use spanmq_session::{Message, QoS};
use spanmq_state::NodeId;
use spanmq_topic::{SharedFilter, TopicFilter};

use super::Worker;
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
        self.deliver_from_peer(arrival, &first, workers);
        let Some(rest) = &arrival.forward.rest else { return };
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

    fn deliver_from_peer(&mut self, arrival: Arrival<'_>, message: &Arc<Message>, workers: u64) {
        let Arrival { from, forward, batch, index } = arrival;
        // Without a ticket, as on the publisher's node: if one worker had no room, the peer would send it
        // again for the others too.
        if message.qos == QoS::AtMostOnce && forward.groups.is_empty() {
            let met = Matched::of(forward.plain && self.route_to_workers(message, workers, None));
            self.answer_outer(batch, Some((index, met.outcome())));
            return self.count_mail(message.payload.len());
        }
        let index = u32::try_from(index).unwrap_or(u32::MAX);
        let ticket = self.tickets.open(Owner::Batch { batch, index, is_publisher: false });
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
        self.count_mail(message.payload.len());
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
