//! Which messages the journal still needs, and where they are.

use std::collections::VecDeque;

use hashbrown::HashMap;
use spanmq_session::MessageId;

/// Messages that deliveries wait for or have in flight.
#[derive(Debug, Default)]
pub(super) struct Bodies {
    known: HashMap<MessageId, Body>,
    /// Oldest record first; those that have moved or are needed no more are passed over.
    places: VecDeque<(u64, MessageId)>,
    bytes: u64,
    /// The journal is being read: who needs a body may come behind those who needed it before.
    reading: bool,
}

#[derive(Debug, Default)]
struct Body {
    /// Its record and size. Deliveries may be known before the body that they need.
    place: Option<(u64, u32)>,
    needed_by: u32,
}

impl Body {
    fn needed_bytes(&self) -> u64 {
        self.place.filter(|_| self.needed_by > 0).map_or(0, |(_, bytes)| bytes.into())
    }
}

impl Bodies {
    /// One more delivery needs it.
    pub(super) fn need(&mut self, id: MessageId) {
        let body = self.known.entry(id).or_default();
        self.bytes -= body.needed_bytes();
        body.needed_by += 1;
        self.bytes += body.needed_bytes();
    }

    /// One delivery less needs it.
    pub(super) fn release(&mut self, id: MessageId) {
        let Some(body) = self.known.get_mut(&id) else { return };
        self.bytes -= body.needed_bytes();
        body.needed_by = body.needed_by.saturating_sub(1);
        self.bytes += body.needed_bytes();
        if body.needed_by == 0 && !(self.reading && body.place.is_some()) {
            self.known.remove(&id);
        }
    }

    /// It is in this record now, if anybody needs it.
    pub(super) fn place(&mut self, id: MessageId, sequence: u64, bytes: u32) {
        if let Some(body) = self.known.get_mut(&id) {
            self.bytes -= body.needed_bytes();
            body.place = Some((sequence, bytes));
            self.bytes += body.needed_bytes();
            self.places.push_back((sequence, id));
        }
    }

    /// As [`Self::place`], while the journal is read. It stays known until cleaning passes it.
    pub(super) fn found(&mut self, id: MessageId, sequence: u64, bytes: u32) {
        self.reading = true;
        self.known.entry(id).or_default();
        self.place(id, sequence, bytes);
    }

    pub(super) fn end_reading(&mut self) {
        self.reading = false;
    }

    /// The records before `first` are gone.
    pub(super) fn purged(&mut self, first: u64) {
        while let Some((sequence, id)) = self.places.pop_front_if(|(sequence, _)| *sequence < first)
        {
            if self.sequence_of(id) == Some(sequence) {
                self.unplace(id);
            }
        }
    }

    fn unplace(&mut self, id: MessageId) {
        if let Some(body) = self.known.remove(&id).filter(|body| body.needed_by > 0) {
            self.bytes -= body.needed_bytes();
            self.known.insert(id, Body { place: None, ..body });
        }
    }

    pub(super) fn sequence_of(&self, id: MessageId) -> Option<u64> {
        self.known.get(&id)?.place.map(|(sequence, _)| sequence)
    }

    /// The oldest record with a body that is needed.
    pub(super) fn first(&mut self) -> Option<(u64, MessageId)> {
        while let Some((sequence, id)) = self.places.front().copied() {
            if self.sequence_of(id) == Some(sequence) {
                if self.known.get(&id).is_some_and(|body| body.needed_by > 0) {
                    return Some((sequence, id));
                }
                self.unplace(id);
            }
            self.places.pop_front();
        }
        None
    }

    /// Bytes of all that are needed.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: MessageId = MessageId([1; 16]);

    #[test]
    fn a_body_is_needed_until_its_last_delivery_is_over() {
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
    fn a_body_that_was_read_stays_for_those_who_need_it_later() {
        let mut bodies = Bodies::default();
        bodies.need(ID);
        bodies.found(ID, 5, 10);
        bodies.release(ID);
        bodies.need(ID);
        bodies.end_reading();
        assert_eq!(bodies.sequence_of(ID), Some(5));
    }

    #[test]
    fn a_reader_that_follows_for_ever_forgets_what_is_purged() {
        let mut bodies = Bodies::default();
        bodies.found(ID, 5, 10);
        bodies.purged(6);
        assert!(bodies.known.is_empty() && bodies.places.is_empty());
    }

    #[test]
    fn a_body_that_has_moved_counts_once() {
        let mut bodies = Bodies::default();
        bodies.need(ID);
        bodies.place(ID, 5, 10);
        bodies.place(ID, 9, 10);
        assert_eq!((bodies.first(), bodies.bytes()), (Some((9, ID)), 10));
    }

    #[test]
    fn a_body_that_no_session_took_is_not_kept() {
        let mut bodies = Bodies::default();
        bodies.place(ID, 5, 10);
        bodies.found(MessageId([2; 16]), 6, 10);
        bodies.end_reading();
        assert_eq!((bodies.first(), bodies.bytes()), (None, 0));
    }
}
