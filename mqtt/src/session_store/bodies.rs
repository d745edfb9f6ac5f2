//! Tracks which message bodies the journal still needs, and which records hold them.

use spanmq_session::MessageId;

use super::body_table::BodyTable;

/// Reference counts and journal positions of the messages that are queued or in flight.
#[derive(Debug, Default)]
pub(super) struct Bodies {
    known: BodyTable,
    bytes: u64,
    references: u64,
    /// Whether the journal is being read for recovery. Unreferenced message bodies are then kept,
    /// as a later record may need them again.
    reading: bool,
}

impl Bodies {
    /// Adds one reference to a message body, for a session that has the message queued or in
    /// flight.
    pub(super) fn need(&mut self, id: MessageId) {
        let slot = self.known.find_or_add(id);
        let body = &mut self.known[slot];
        self.bytes -= body.needed_bytes();
        body.needed_by += 1;
        self.references += 1;
        self.bytes += body.needed_bytes();
    }

    /// Removes one reference to a message body, when a session no longer needs the message.
    pub(super) fn release(&mut self, id: MessageId) {
        let Some(slot) = self.known.find(id) else { return };
        let body = &mut self.known[slot];
        self.bytes -= body.needed_bytes();
        self.references -= u64::from(body.needed_by > 0);
        body.needed_by = body.needed_by.saturating_sub(1);
        self.bytes += body.needed_bytes();
        if body.needed_by == 0 && !(self.reading && body.sequence().is_some()) {
            self.known.remove(slot);
        }
    }

    /// Notes which journal record holds a message body. Does nothing if no session needs the body.
    pub(super) fn place(&mut self, id: MessageId, sequence: u64, bytes: u32) {
        if let Some(slot) = self.known.find(id) {
            self.bytes -= self.known[slot].needed_bytes();
            self.known.place(slot, sequence, bytes);
            self.bytes += self.known[slot].needed_bytes();
        }
    }

    /// As [`Self::place`], but for reading the journal during recovery: the position is kept even
    /// if no session references the body yet, because a later record may do so.
    pub(super) fn found(&mut self, id: MessageId, sequence: u64, bytes: u32) {
        self.reading = true;
        self.known.find_or_add(id);
        self.place(id, sequence, bytes);
    }

    pub(super) fn end_reading(&mut self) {
        self.reading = false;
    }

    /// Forgets the positions of bodies in records before `first`, which have been purged.
    pub(super) fn purged(&mut self, first: u64) {
        while let Some((slot, _)) = self.known.oldest().filter(|(_, sequence)| *sequence < first) {
            self.bytes -= self.known[slot].needed_bytes();
            match self.known[slot].needed_by {
                0 => self.known.remove(slot),
                _ => self.known.unplace(slot),
            }
        }
    }

    /// Frees the memory of a backlog that has mostly drained.
    pub(super) fn shrink(&mut self) {
        self.known.shrink();
    }

    pub(super) fn sequence_of(&self, id: MessageId) -> Option<u64> {
        self.known[self.known.find(id)?].sequence()
    }

    /// The oldest record with a body that is still referenced.
    pub(super) fn first(&mut self) -> Option<(u64, MessageId)> {
        while let Some((slot, sequence)) = self.known.oldest() {
            if self.known[slot].needed_by > 0 {
                return Some((sequence, self.known[slot].id));
            }
            self.known.remove(slot);
        }
        None
    }

    /// The number of queued and in-flight messages in all sessions.
    pub(super) fn references(&self) -> u64 {
        self.references
    }

    /// Total size of all referenced bodies.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: MessageId = MessageId([1; 16]);

    #[test]
    fn message_body_is_kept_until_its_last_delivery_completes() {
        let mut bodies = Bodies::default();
        bodies.need(ID);
        bodies.need(ID);
        bodies.place(ID, 5, 10);
        bodies.release(ID);
        assert_eq!((bodies.first(), bodies.bytes()), (Some((5, ID)), 10));
        bodies.release(ID);
        assert_eq!((bodies.first(), bodies.bytes()), (None, 0));
    }

    #[test]
    fn recovery_keeps_an_unreferenced_body_for_later_deliveries() {
        let mut bodies = Bodies::default();
        bodies.need(ID);
        bodies.found(ID, 5, 10);
        bodies.release(ID);
        bodies.need(ID);
        bodies.end_reading();
        assert_eq!(bodies.sequence_of(ID), Some(5));
    }

    #[test]
    fn mirror_forgets_message_bodies_whose_records_were_purged() {
        let mut bodies = Bodies::default();
        bodies.found(ID, 5, 10);
        bodies.purged(6);
        assert_eq!((bodies.known.find(ID), bodies.known.oldest()), (None, None));
    }

    #[test]
    fn message_body_copied_to_a_newer_journal_record_counts_once_in_the_total_size() {
        let mut bodies = Bodies::default();
        bodies.need(ID);
        bodies.place(ID, 5, 10);
        bodies.place(ID, 9, 10);
        assert_eq!((bodies.first(), bodies.bytes()), (Some((9, ID)), 10));
    }

    #[test]
    fn message_body_that_no_session_references_is_not_kept() {
        let mut bodies = Bodies::default();
        bodies.place(ID, 5, 10);
        bodies.found(MessageId([2; 16]), 6, 10);
        bodies.end_reading();
        assert_eq!((bodies.first(), bodies.bytes()), (None, 0));
    }
}
