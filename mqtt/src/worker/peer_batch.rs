//! The messages for one peer in one tick. They are grouped into bursts as they are added (decision
//! 25).

use std::sync::Arc;

use bytes::Bytes;
use spanmq_session::{Message, MessageId};
use spanmq_state::NodeId;

use super::ticket::NO_TICKET;
use crate::ports::Forward;

pub(super) struct PeerBatch {
    pub(super) node: NodeId,
    pub(super) forwards: Vec<Forward>,
    /// One ticket per message, including the messages within bursts.
    pub(super) tickets: Vec<u32>,
}

impl PeerBatch {
    pub(super) fn new(node: NodeId) -> Self {
        Self { node, forwards: Vec::new(), tickets: Vec::new() }
    }

    /// Adds a message outside any burst, because a shared-group message may need to be rerouted
    /// alone.
    pub(super) fn push(&mut self, forward: Forward, ticket: Option<u32>) {
        self.forwards.push(forward);
        self.tickets.push(ticket.unwrap_or(NO_TICKET));
    }

    /// Adds a message for plain subscribers, to the last burst if it fits there.
    pub(super) fn push_plain(&mut self, message: &Arc<Message>, lane: u64, ticket: Option<u32>) {
        if !self.last_burst(lane).is_some_and(|last| last.rest.push(&last.message, message)) {
            self.forwards.push(Forward::plain(message.clone(), lane));
        }
        self.tickets.push(ticket.unwrap_or(NO_TICKET));
    }

    /// Adds the next message of a series whose first message is `like`, to the last burst if it
    /// fits. No other message may have been added since the series began.
    #[inline]
    pub(super) fn push_like(
        &mut self,
        like: &Message,
        (id, payload): (MessageId, &[u8]),
        lane: u64,
        ticket: Option<u32>,
    ) {
        let joins = |last: &mut Forward| last.rest.push_like(&last.message, like, id, payload);
        if !self.last_burst(lane).is_some_and(joins) {
            let message = Message { id, payload: Bytes::copy_from_slice(payload), ..like.clone() };
            self.forwards.push(Forward::plain(Arc::new(message), lane));
        }
        self.tickets.push(ticket.unwrap_or(NO_TICKET));
    }

    fn last_burst(&mut self, lane: u64) -> Option<&mut Forward> {
        self.forwards.last_mut().filter(|it| it.lane == lane && it.plain && it.groups.is_empty())
    }
}
