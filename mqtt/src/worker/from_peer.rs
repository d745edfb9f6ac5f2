//! Messages from another node. They have been routed there, so they go to local sessions only.

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_session::codec::MessageReader;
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
        let bytes = forwards.iter().map(|forward| forward.record.len()).sum();
        self.mailbox().release(forwards.len(), bytes);
        let batch = self.open_batch(forwards.len(), done);
        let mut reader = MessageReader::new(self.now);
        for (index, forward) in (0..).zip(forwards) {
            let ticket = self.tickets.open(Owner::Batch { batch, index, is_publisher: false });
            let bytes = forward.record.len();
            let outcome = match reader.read(&forward.record) {
                Ok(message) => self.deliver_from_peer(from, forward, message, ticket).outcome(),
                Err(error) => {
                    tracing::error!(%error, "a peer forwarded a message that we cannot read");
                    Outcome::Refused(0x99)
                }
            };
            self.release(ticket, outcome);
            self.count_mail(bytes);
        }
        self.close_batch(batch);
    }

    fn deliver_from_peer(
        &mut self,
        from: NodeId,
        forward: PeerMessage,
        mut message: Message,
        ticket: u32,
    ) -> Matched {
        message.repeated |= forward.is_repeated;
        let message = &Arc::new(message);
        let mut met = Matched::of(forward.plain && self.route_local(message, Some(ticket)));
        if forward.plain && self.shared.late_messages.any() {
            met = met.max(Matched::of(self.take_late_message(from, message, ticket)));
        }
        for (group, filter) in forward.groups {
            // Only members here: the publisher's node has picked this one.
            let Ok(filter) = TopicFilter::new(filter) else { continue };
            let filter = Arc::new(SharedFilter { group: group.into(), filter });
            met = met.max(self.route_group_here(message, &filter, Some(ticket)));
        }
        met
    }
}

/// A planted bug: what came in one frame is delivered last first.
#[cfg(feature = "mutants")]
fn reordered(mut forwards: Vec<PeerMessage>) -> Vec<PeerMessage> {
    let mut reverse = || fail::fail_point!("mutant::reordered", |_| forwards.reverse());
    reverse();
    forwards
}
