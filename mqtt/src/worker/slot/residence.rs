//! Where a session stands in a move between workers (`takeover`) or nodes (`handover`).

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_session::{MatchedOptions, Message, MessageId};
use spanmq_state::{Epoch, NodeId};

/// Maximum number of IDs of received messages that a moving session records to detect duplicates.
/// Only a stalled move reaches the limit, and messages may then be duplicated.
const NOTED_MAX: usize = 65_536;
/// Maximum number of messages buffered for a session while it moves here. Further ones are refused.
const BUFFERED_MAX: usize = 10_000;

/// The state of a slot with respect to a move.
///
/// ```text
/// Resident ──freeze──▶ Frozen
///    │                   │
/// note_copy           note_copy          `thaw` returns from each to `Resident`.
///    ▼                   ▼
///  Copied ───freeze──▶ FrozenAndCopied
/// ```
///
/// `Expected` has no transition: the arriving session gets a slot of its own.
#[derive(Default)]
pub(crate) enum Residence {
    /// The session is here and is not moving.
    #[default]
    Resident,
    /// The slot is a placeholder that buffers messages for a session that is moving here.
    Expected(Buffer),
    /// The session is claimed elsewhere, and records the IDs of the messages that it still receives.
    Frozen(HashSet<MessageId>),
    /// A copy of the session was sent to its new owner without freezing the session first, because
    /// it was taken over while this node was unreachable.
    Copied(Box<SentCopy>),
    /// The frozen session was copied to another node, and stays until that node has installed it.
    FrozenAndCopied(HashSet<MessageId>, Box<SentCopy>),
}

/// Describes the copy of a session that was sent to the node that claimed it last, to identify the
/// messages that the copy lacks.
pub(crate) struct SentCopy {
    /// The epoch of the claim for which the copy was made.
    pub(crate) epoch: Epoch,
    /// Nodes that may not yet have sent this node all their messages for the moved session.
    pub(crate) pending_sources: Vec<NodeId>,
    /// Sequence number of the first queue entry that arrived after the copy was made.
    pub(crate) from: u64,
}

/// Messages that the new worker received for a moving session before the session arrived, each with
/// its ticket.
#[derive(Default)]
pub(crate) struct Buffer(Vec<(Arc<Message>, MatchedOptions, Option<u32>)>);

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
            self.0.push((message.clone(), options.clone(), ticket));
        }
        has_room
    }

    pub(crate) fn into_deliveries(self) -> Vec<(Arc<Message>, MatchedOptions, Option<u32>)> {
        self.0
    }
}

impl Residence {
    pub(crate) fn is_resident(&self) -> bool {
        matches!(self, Self::Resident)
    }

    pub(crate) fn is_expected(&self) -> bool {
        matches!(self, Self::Expected(_))
    }

    pub(crate) fn is_frozen(&self) -> bool {
        matches!(self, Self::Frozen(_) | Self::FrozenAndCopied(..))
    }

    /// The IDs of the messages that the session has received since it was frozen; `None` if it is
    /// not frozen.
    pub(crate) fn received(&self) -> Option<&HashSet<MessageId>> {
        match self {
            Self::Frozen(received) | Self::FrozenAndCopied(received, _) => Some(received),
            Self::Resident | Self::Expected(_) | Self::Copied(_) => None,
        }
    }

    pub(crate) fn sent_copy(&self) -> Option<&SentCopy> {
        match self {
            Self::Copied(copy) | Self::FrozenAndCopied(_, copy) => Some(copy),
            Self::Resident | Self::Expected(_) | Self::Frozen(_) => None,
        }
    }

    /// Freezes the session for a move, and starts to record the IDs of the messages that it
    /// receives. A session that is still frozen for an earlier claim keeps the IDs recorded so far.
    pub(crate) fn freeze(&mut self) {
        *self = match std::mem::take(self) {
            Self::Resident => Self::Frozen(HashSet::new()),
            Self::Copied(copy) => Self::FrozenAndCopied(HashSet::new(), copy),
            same @ (Self::Expected(_) | Self::Frozen(_) | Self::FrozenAndCopied(..)) => same,
        };
    }

    /// Records the ID of a message that the session has received, if it is frozen.
    pub(crate) fn note_received(&mut self, id: MessageId) {
        if let Self::Frozen(received) | Self::FrozenAndCopied(received, _) = self
            && received.len() < NOTED_MAX
        {
            received.insert(id);
        }
    }

    /// Records that a copy of the session was sent to a node that claimed it. Does nothing if a
    /// copy for a newer claim is already recorded, because that record determines which messages
    /// must still be forwarded to the newer claimant.
    pub(crate) fn note_copy(&mut self, copy: SentCopy) {
        if self.sent_copy().is_some_and(|newest| newest.epoch > copy.epoch) {
            return;
        }
        *self = match std::mem::take(self) {
            Self::Resident | Self::Copied(_) => Self::Copied(Box::new(copy)),
            Self::Frozen(received) | Self::FrozenAndCopied(received, _) => {
                Self::FrozenAndCopied(received, Box::new(copy))
            }
            same @ Self::Expected(_) => same,
        };
    }

    /// Ends the session's move, whether it was completed or abandoned. Returns the IDs of the
    /// messages received since the session was frozen, and the description of the copy sent to the
    /// new owner.
    pub(crate) fn thaw(&mut self) -> (HashSet<MessageId>, Option<Box<SentCopy>>) {
        match std::mem::take(self) {
            Self::Frozen(received) => (received, None),
            Self::Copied(copy) => (HashSet::new(), Some(copy)),
            Self::FrozenAndCopied(received, copy) => (received, Some(copy)),
            same @ (Self::Resident | Self::Expected(_)) => {
                *self = same;
                (HashSet::new(), None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: MessageId = MessageId([1; 16]);

    fn copy(epoch: Epoch) -> SentCopy {
        SentCopy { epoch, pending_sources: Vec::new(), from: 0 }
    }

    #[test]
    fn moving_session_remembers_received_message_ids_when_frozen_again_and_copied() {
        let mut residence = Residence::Resident;
        residence.freeze();
        residence.note_received(ID);
        residence.freeze();
        residence.note_copy(copy(1));
        let (received, sent) = residence.thaw();
        assert!(received.contains(&ID) && sent.is_some() && residence.is_resident());
    }

    #[test]
    fn session_copied_to_another_node_records_received_message_ids_only_once_frozen() {
        let mut residence = Residence::Resident;
        residence.note_copy(copy(1));
        residence.note_received(ID);
        assert!(!residence.is_frozen() && !residence.is_resident());
        residence.freeze();
        assert!(residence.received().unwrap().is_empty() && residence.sent_copy().is_some());
    }

    #[test]
    fn session_copied_for_several_claims_remembers_the_copy_with_the_highest_epoch() {
        let mut residence = Residence::Resident;
        [2, 3, 1].into_iter().for_each(|epoch| residence.note_copy(copy(epoch)));
        assert_eq!(residence.sent_copy().unwrap().epoch, 3);
    }

    #[test]
    fn move_state_of_a_session_takes_at_most_64_bytes() {
        assert!(size_of::<Residence>() <= 64, "every session pays for it");
    }
}
