//! Where a session stands in a move between workers (`partition::takeover`).

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_session::{MatchedOptions, Message, MessageId};

/// Maximum number of IDs of received messages that a moving session records to detect duplicates.
/// Only a stalled move reaches the limit, and messages may then be duplicated.
const NOTED_MAX: usize = 65_536;
/// Maximum number of messages buffered for a session while it moves here. Further ones are refused.
const BUFFERED_MAX: usize = 10_000;

/// The state of a slot with respect to a move.
#[derive(Default)]
pub(crate) enum Residence {
    /// The session is here and is not moving.
    #[default]
    Resident,
    /// The slot is a placeholder that buffers messages for a session that is moving here.
    Expected(Buffer),
    /// The session is moving to another worker, and records the IDs of the messages that it still
    /// receives.
    Frozen(HashSet<MessageId>),
}

/// Messages that the new worker received for a moving session before the session arrived.
#[derive(Default)]
pub(crate) struct Buffer(Vec<Buffered>);

pub(crate) struct Buffered {
    pub(crate) message: Arc<Message>,
    pub(crate) options: MatchedOptions,
    pub(crate) ticket: Option<u32>,
    /// For a correction: the ID of the live message of its value.
    pub(crate) live_id: Option<MessageId>,
}

impl Buffer {
    /// Adds a delivery. Returns false if the buffer is full.
    pub(crate) fn push(
        &mut self,
        message: &Arc<Message>,
        options: &MatchedOptions,
        ticket: Option<u32>,
    ) -> bool {
        let has_room = self.0.len() < BUFFERED_MAX;
        if has_room {
            let (message, options) = (message.clone(), options.clone());
            self.0.push(Buffered { message, options, ticket, live_id: None });
        }
        has_room
    }

    /// Marks the message `id` as a correction, if it has just been added.
    pub(crate) fn mark_as_correction(&mut self, id: MessageId, live_id: MessageId) {
        if let Some(last) = self.0.last_mut().filter(|it| it.message.id == id) {
            last.live_id = Some(live_id);
        }
    }

    pub(crate) fn into_deliveries(self) -> Vec<Buffered> {
        self.0
    }
}

impl Residence {
    pub(crate) fn is_expected(&self) -> bool {
        matches!(self, Self::Expected(_))
    }

    pub(crate) fn is_frozen(&self) -> bool {
        matches!(self, Self::Frozen(_))
    }

    /// Removes the buffered messages, and returns their tickets.
    pub(crate) fn take_tickets(&mut self) -> Vec<u32> {
        let Self::Expected(buffer) = self else { return Vec::new() };
        buffer.0.drain(..).filter_map(|it| it.ticket).collect()
    }

    /// Freezes the session for a move, and starts to record the IDs of the messages that it
    /// receives. A session that is still frozen for an earlier move keeps the IDs recorded so far.
    pub(crate) fn freeze(&mut self) {
        if matches!(self, Self::Resident) {
            *self = Self::Frozen(HashSet::new());
        }
    }

    /// Records the ID of a message that the session has received, if it is frozen.
    pub(crate) fn note_received(&mut self, id: MessageId) {
        if let Self::Frozen(received) = self
            && received.len() < NOTED_MAX
        {
            received.insert(id);
        }
    }

    /// Ends the session's move. Returns the IDs of the messages received since it was frozen.
    pub(crate) fn thaw(&mut self) -> HashSet<MessageId> {
        let Self::Frozen(received) = self else { return HashSet::new() };
        let received = std::mem::take(received);
        *self = Self::Resident;
        received
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moving_session_remembers_received_message_ids_when_frozen_again() {
        let (mut residence, id) = (Residence::Resident, MessageId([1; 16]));
        residence.freeze();
        residence.note_received(id);
        residence.freeze();
        assert!(residence.thaw().contains(&id) && !residence.is_frozen());
    }

    #[test]
    fn move_state_of_a_session_takes_at_most_64_bytes() {
        assert!(size_of::<Residence>() <= 64, "every session pays for it");
    }
}
